package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"

	"colloid.net/internal/testenv"
	"colloid.net/test/cluster"
)

const iperfClient = "iperf3 --json --time 3 --client "

// plainWireGuard measures the same topology as two cells, with hand-configured wireguard-go ($1) and no rules.
const plainWireGuard = `
mount -t tmpfs none /run; cd /run; umask 077
for i in 1 2; do ip netns add host$i; ip netns add box$i; wg genkey >key$i; done
ip -n host1 link add lan type veth peer lan netns host2
for i in 1 2; do
	peer=$((3 - i))
	ip netns exec host$i "$1" wg$i >/dev/null 2>&1
	ip netns exec host$i sh -ec "
		echo 1 >/proc/sys/net/ipv4/ip_forward
		ip link add box up type veth peer eth0 netns box$i; ip address add 10.0.$i.1/24 dev box
		ip link set lan up; ip address add 192.168.0.$i/24 dev lan
		wg set wg$i private-key key$i listen-port 51820 peer $(wg pubkey <key$peer) \
			endpoint 192.168.0.$peer:51820 allowed-ips 10.0.$peer.0/24
		ip link set wg$i up; ip route add 10.0.$peer.0/24 dev wg$i"
	ip -n box$i link set eth0 up; ip -n box$i address add 10.0.$i.2/24 dev eth0
	ip -n box$i route add default via 10.0.$i.1
done
ip netns exec box2 iperf3 --server --one-off --daemon; sleep 1
ip netns exec box1 ` + iperfClient + `10.0.2.2`

// TestBenchmarkClusterNetwork prints the results of "make bench-net".
func TestBenchmarkClusterNetwork(t *testing.T) {
	testenv.Suite(t, "bench-net")
	testenv.Admit(t, testenv.Exclusive)
	tools := t.TempDir()
	n := startNetworked(t, cluster.Options{}, nil)
	n.check(testenv.Build(tools, "golang.zx2c4.com/wireguard"))
	n.deploy(n.idle("spread client", 0), n.idle("spread server", 1),
		"spread pool { replicas 3; image "+n.in("idle:1")+" }")
	client, server := n.enter("spread.client", 0), n.enter("spread.server", 1)
	address := n.service(client.cell, "server", 1)[0]
	n.reaches(client.do, address)
	iperf := exec.CommandContext(t.Context(), "iperf3", "--server")
	n.check(server.do(iperf.Start))
	t.Cleanup(func() { iperf.Wait() })

	gigabits := func(report []byte, err error) float64 {
		var result struct {
			End struct {
				Sum struct {
					Rate float64 `json:"bits_per_second"`
				} `json:"sum_received"`
			}
		}
		if err = errors.Join(err, json.Unmarshal(report, &result)); err != nil || result.End.Sum.Rate == 0 {
			t.Fatalf("iperf3: %v\n%s", err, report)
		}

		return result.End.Sum.Rate / 1e9
	}

	var plain, ours []float64
	for range 5 {
		plain = append(plain, gigabits(exec.Command("unshare", "--mount", "--net", "--pid", "--fork", "--mount-proc",
			"sh", "-ec", plainWireGuard, "sh", filepath.Join(tools, "wireguard")).CombinedOutput()))
		ours = append(ours, gigabits([]byte(n.shell(client.do, iperfClient+address)), nil))
	}

	slices.Sort(plain)
	slices.Sort(ours)
	peak := 0
	for _, cell := range n.Cells {
		if pid, status := wireGuardWorker(cell); pid != 0 {
			kilobytes, _ := strconv.Atoi(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindStringSubmatch(status)[1])
			peak = max(peak, kilobytes)
		}
	}

	t.Logf("Gbit/s: cluster network %.2f, wireguard-go %.2f", ours, plain)
	fmt.Printf("BENCH net_gbit_s %.2f\nBENCH wireguard_go_gbit_s %.2f\nBENCH net_vs_wireguard_ratio %.2f\n"+
		"BENCH net_worker_peak_mb %d\n", ours[2], plain[2], ours[2]/plain[2], peak*1024/1e6)
	fmt.Printf("BENCH net_dead_backend_s %.2f\n", n.deadBackendTime(client).Seconds())
}

// deadBackendTime cuts off a cell under load and returns when the last connection that went to it was started.
func (n networked) deadBackendTime(client box) (last time.Duration) {
	for cell := range n.Cells {
		n.enter("spread.pool", cell)
	}

	address := n.service(client.cell, "pool", 3)[0]
	var attempts sync.WaitGroup
	var mutex sync.Mutex
	death := time.Now().Add(2*time.Second + rand.N(2*time.Second))
	time.AfterFunc(time.Until(death), func() { n.Cells[2].Cut() })

	for ; time.Since(death) < 8*time.Second; time.Sleep(20 * time.Millisecond) {
		attempts.Go(func() {
			if started := time.Since(death); echoFrom(client.do, "tcp", address, 8) != nil {
				mutex.Lock()
				defer mutex.Unlock()
				last = max(last, started)
			}
		})
	}

	attempts.Wait()
	return last
}

// TestBenchmarkResolver measures lookups from one container. Like getaddrinfo, each opens a socket and asks for both
// address families.
func TestBenchmarkResolver(t *testing.T) {
	testenv.Suite(t, "bench-net")
	testenv.Admit(t, testenv.Exclusive)
	const threads, duration = 8, 5 * time.Second
	n := startNetworked(t, cluster.Options{Cells: 1}, nil)
	n.deploy(n.idle("spread db", 0))
	b := n.enter("spread.db", 0)
	n.resolve(b, "db")
	var queries [][]byte

	for _, kind := range []dnsmessage.Type{dnsmessage.TypeA, dnsmessage.TypeAAAA} {
		question := dnsmessage.Question{Name: dnsmessage.MustNewName("db."), Type: kind, Class: dnsmessage.ClassINET}
		query, _ := (&dnsmessage.Message{Questions: []dnsmessage.Question{question}}).Pack()
		queries = append(queries, query)
	}

	var answered, dropped atomic.Int64
	var running sync.WaitGroup
	start := time.Now()
	for range threads {
		running.Go(func() {
			b.do(func() error {
				for time.Since(start) < duration {
					if lookUp(netip.MustParseAddr(b.gateway), queries) == nil {
						answered.Add(1)
					} else {
						dropped.Add(1)
					}
				}
				return nil
			})
		})
	}

	running.Wait()
	fmt.Printf("BENCH dns_lookups_per_s %.0f\nBENCH dns_lookups_dropped %d\n",
		float64(answered.Load())/time.Since(start).Seconds(), dropped.Load())
}

// lookUp uses blocking calls, as the C library does.
func lookUp(server netip.Addr, queries [][]byte) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)

	err = errors.Join(unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Sec: 2}),
		unix.Connect(fd, &unix.SockaddrInet4{Addr: server.As4(), Port: 53}))
	for _, query := range queries {
		_, sendErr := unix.Write(fd, query)
		err = errors.Join(err, sendErr)
	}

	var response [512]byte
	for missing := len(queries); missing > 0 && (err == nil || errors.Is(err, unix.EINTR)); {
		if _, err = unix.Read(fd, response[:]); err == nil {
			missing--
		}
	}

	return err
}
