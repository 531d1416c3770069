package e2e

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/test/e2e/debimage"
)

// reachProject has a port in both IP versions, one in IPv4, one that a forgotten variable would open, and an isolated service.
const reachProject = `services:
  web:
    image: site:1
    ports: ["8080:80", "0.0.0.0:8084:80", "${BIND:-0.0.0.0}:8081:80"]
    networks: [default, back]
  vault: {image: site:1, networks: [back]}
networks: {back: {internal: true}}
`

// reachClients are addresses in the laptop's network namespace, which is also the hosts' gateway.
var reachClients = map[string][2]string{
	"internet": {"198.51.100.7", "2001:db8:9::7"},
	"office":   {"203.0.113.7", "2001:db8:1::7"},
	"lan":      {"10.77.77.200", "fd00:77::200"},
}

// A reachCase is one firewall on a Docker host.
type reachCase struct {
	packages []string
	firewall string   // the script that sets it up
	open4    []string // the clients that reach Docker's ports over IPv4
	open6    []string
	refusals []string // texts of the first refusal
	guide    []string // the beginnings of the guide's blocks that apply
	accept   string
	hasSteps bool   // the move can write the rules itself
	mesh     string // the script that lets the hosts talk
}

const reachPolicy = `nft 'table inet filter {
	chain input { type filter hook input priority 0; policy drop
		ct state established,related accept; iif lo accept; meta l4proto ipv6-icmp accept; tcp dport 22 accept; }
	chain forward { type filter hook forward priority 0; policy drop
		ct state established,related accept; iifname "br-*" accept; ip saddr 203.0.113.0/24 ct status dnat accept; }; }'`

const reachAllowList = `iptables -I DOCKER-USER -j DROP
	for allowed in '-s 203.0.113.0/24' '-i br-+' '-m conntrack --ctstate ESTABLISHED'; do iptables -I DOCKER-USER $allowed -j RETURN; done
	ip6tables -I INPUT -i eth0 -p tcp --dport 8080 ! -s 2001:db8:1::/48 -j DROP`

// reachRoutes lets ufw's routes guard Docker's ports, and admits the private networks.
const reachRoutes = `: >/etc/ufw/sysctl.conf; ufw allow 22/tcp; ufw --force enable
	ufw route allow from 203.0.113.0/24 to any port 80 proto tcp
	iptables -I DOCKER-USER -d 172.16.0.0/12 -p tcp --syn -j DROP
	for private in 10.0.0.0/8 172.16.0.0/12; do iptables -I DOCKER-USER -s $private -j RETURN; done
	iptables -I DOCKER-USER -j ufw-user-forward`

func reachCases() map[string]reachCase {
	all, office := slices.Collect(maps.Keys(reachClients)), []string{"office"}
	return map[string]reachCase{
		"none": {firewall: "true", open4: all, open6: all, mesh: "true"},
		"ufw": {
			// Its sysctl.conf could name settings that namespaces share.
			packages: []string{"ufw"}, firewall: ": >/etc/ufw/sysctl.conf; ufw allow 22/tcp; ufw --force enable", open4: all,
			refusals: []string{"does not list port 8080/tcp", "ufw drops the traffic"}, mesh: "ufw allow 12421/udp", hasSteps: true,
		},
		"ufw-routes": {
			packages: []string{"ufw"}, firewall: reachRoutes, open4: []string{"office", "lan"}, mesh: "ufw allow 12421/udp",
			refusals: []string{"ufw allow from 203.0.113.0/24 to any port 8080", "ufw drops the traffic"}, accept: "--accept docker-user",
		},
		"firewalld": {
			packages: []string{"firewalld"}, firewall: "systemctl start firewalld; firewall-cmd --reload", open4: all,
			refusals: []string{"does not list port 8080/tcp", "firewalld drops the traffic"}, mesh: "firewall-cmd --add-port=12421/udp", hasSteps: true,
		},
		"nftables": {
			firewall: reachPolicy, open4: office, refusals: []string{"does not list port 8080/tcp", "inet filter forward drops the traffic"},
			guide: []string{"nft insert rule"}, accept: "--accept firewall", mesh: "nft insert rule inet filter input udp dport 12421 accept",
		},
		"docker-user": {
			firewall: reachAllowList, open4: office, open6: office, refusals: []string{"-A DOCKER-USER -j DROP", "DOCKER-USER drops the traffic"},
			guide: []string{"iptables -I INPUT", "iptables -I DOCKER-USER"}, accept: "--accept docker-user", mesh: "true",
		},
	}
}

// An operator who follows only the printed advice and the guide has the same clients under Docker, after the move, and on a new host.
func TestMoveKeepsWhoCanReachWhat(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Security)
	for _, c := range reachCases() {
		needDockerHostWith(t, c.store())
	}

	t.Parallel()
	for name, c := range reachCases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.run(startDockerHostAmong(t, c.store(), 2))
		})
	}
}

func (c reachCase) store() imageStore {
	return imageStore{packages: slices.Concat(dockerPackages, c.packages)}
}

// watchdogDocker starts a container again once the move has stopped it.
const watchdogDocker = `#!/bin/sh
/usr/lib/real/docker "$@" || exit
[ "$3" != stop ] || [ -e /run/watchdog-off ] || /usr/lib/real/docker start site-vault-1 >/dev/null
`

func (c reachCase) run(h dockerHost) {
	startReachNetwork(h)
	h.loadImage("site:1", debimage.Image(h.t, v1.Config{Cmd: []string{"httpd", "-f", "-h", "/etc"}, StopSignal: "SIGKILL"}))
	h.writeFile("/home/admin/site/compose.yaml", reachProject)
	h.asRoot(c.firewall)
	h.asAdmin("cd site; sudo BIND=127.0.0.1 docker compose up -d")
	c.expectAnswers(h, 1, "docker compose exec -T")

	h.initCluster()
	const move = "cd site; colloid up --from-docker=site "
	said := h.expectAs("admin", 2, move+"--force --yes", append(c.refusals, `write "127.0.0.1:8081:80"`)...)
	h.asAdmin(`cd site; sed -i 's/${BIND:-0.0.0.0}/127.0.0.1/' compose.yaml`)
	c.expectAnswers(h, 1, "docker compose exec -T")

	advice := c.guideRules(h.t) + printedCommands(said)
	if strings.Contains(advice, "8081") {
		h.t.Errorf("the advice opens a private port:\n%s", said)
	}

	// On a terminal, the operator agrees to each question. The first attempt fails, because something starts a container during it.
	finish := func(exit int, text string) { h.expectAs("admin", exit, move+c.accept, text) }
	if c.hasSteps {
		finish = func(exit int, text string) {
			h.expect(exit, "yes | head -3 | ssh -tt admin@host1 'cd site; colloid up'", text)
		}
	} else {
		h.asRoot(advice + "true")
	}
	if c.accept != "" {
		h.expectAs("admin", 2, move, c.accept)
	}

	h.writeFile("watchdog", watchdogDocker)
	h.asRoot("mkdir /usr/lib/real; mv /usr/bin/docker /usr/lib/real; install ~admin/watchdog /usr/bin/docker")
	finish(1, "Docker has it as before")
	c.expectAnswers(h, 1, "docker compose exec -T")
	if c.hasSteps {
		h.asRoot("! (iptables -S; nft list table inet firewalld) 2>&1 | grep -e 'ufw-user.*8080' -e 'dport 8080 .*accept'")
	}

	h.asRoot("touch /run/watchdog-off")
	finish(0, "site has moved from Docker")
	c.expectAnswers(h, 1, "colloid exec -T")

	// The key with which admin reaches the second host is the laptop's.
	h.shell("ssh admin@host1 'install -D -m 600 /dev/stdin .ssh/id_ed25519; echo StrictHostKeyChecking accept-new >.ssh/config' <id")
	add := "colloid cells add --yes --packages /opt/v1 root@" + h.host(2).Address.String()
	h.expectAs("admin", 1, add, "port 8080:80 of site-web", "no other host's firewall", "open port 127.0.0.1:8081:80", "--accept open-ports")

	h.asRoot(c.mesh)
	h.on(h.host(2), c.firewall+"\n"+advice+c.mesh)
	h.asAdmin(add + " --accept open-ports")
	c.expectAnswers(h, 2, "colloid exec -T")
}

// guideRules returns the guide's commands for both public ports.
func (c reachCase) guideRules(t *testing.T) (script string) {
	for _, start := range c.guide {
		block := documentedBlock(t, moveGuide, start) + "\n"
		script += block + strings.ReplaceAll(block, "8080", "8084")
	}
	return script
}

// printedCommands returns the lines that a message sets off as commands, without the rules that it quotes.
func printedCommands(message string) (script string) {
	for line := range strings.Lines(message) {
		if strings.HasPrefix(line, "    ") && !strings.Contains(line, " -A ") {
			script += line
		}
	}
	return script
}

// startReachNetwork gives the hosts IPv6, creates the clients, and starts a server on the Internet.
func startReachNetwork(h dockerHost) {
	script := `bridge=$(ip -o address show to 10.77.77.0/24 | cut -d ' ' -f 2); ip address add fd00:77::ff/64 dev $bridge nodad`
	for _, addresses := range reachClients {
		script += fmt.Sprintf("\nip address add %s/32 dev $bridge; ip address add %s/128 dev $bridge nodad", addresses[0], addresses[1])
	}
	h.shell(script)

	for number := 1; number <= 2; number++ {
		h.on(h.host(number), fmt.Sprintf("ip address add fd00:77::%d/64 dev eth0 nodad; ip -6 route add default via fd00:77::ff", number))
	}

	var listener net.Listener
	h.check(h.hosts.AtOperator(func() (err error) {
		listener, err = net.Listen("tcp", reachClients["internet"][0]+":8000")
		return err
	}))

	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "outside") })}
	go func() { _ = server.Serve(listener) }() // it ends with the test
	h.t.Cleanup(func() { server.Close() })
}

// A reachProbe is one attempt to connect, and whether it must succeed.
type reachProbe struct {
	name   string
	isOpen bool
	try    func(context.Context) bool
}

// probes returns the attempts of all clients at one host.
func (c reachCase) probes(h dockerHost, number int) (probes []reachProbe) {
	host := h.host(number)
	targets := [2]netip.Addr{host.Address, netip.MustParseAddr(fmt.Sprint("fd00:77::", number))}
	for family, allowed := range [][]string{c.open4, c.open6} {
		for _, port := range []uint16{8080, 8081, 8084} {
			hasFamily := port == 8080 || family == 0
			target := netip.AddrPortFrom(targets[family], port)
			for name, sources := range reachClients {
				isOpen := hasFamily && port != 8081 && slices.Contains(allowed, name)
				probes = append(probes, reachProbe{fmt.Sprint(name, " to ", target), isOpen, func(context.Context) bool {
					return answersFrom(h, sources[family], target)
				}})
			}

			local := fmt.Sprintf("%s:%d", []string{"127.0.0.1", "[::1]"}[family], port)
			probes = append(probes, reachProbe{host.Name + " to " + local, hasFamily, func(ctx context.Context) bool {
				_, err := host.Run(ctx, "curl -fsm 3 http://"+local+"/passwd")
				return err == nil
			}})
		}
	}
	return probes
}

// answersFrom reports whether a client gets the site's page.
func answersFrom(h dockerHost, source string, target netip.AddrPort) bool {
	const timeout = 3 * time.Second
	var conn net.Conn
	err := h.hosts.AtOperator(func() (err error) {
		dialer := net.Dialer{Timeout: timeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
		conn, err = dialer.Dial("tcp", target.String())
		return err
	})
	if err != nil {
		return false
	}
	defer conn.Close()

	_ = conn.SetDeadline(time.Now().Add(timeout)) // a failure shows in the read
	fmt.Fprint(conn, "GET /passwd HTTP/1.0\r\n\r\n")
	page, _ := io.ReadAll(conn)
	return strings.Contains(string(page), "root")
}

// expectAnswers probes the first hosts, and the outside from each service. An open port may take a while, but a closed
// port may never answer.
func (c reachCase) expectAnswers(h dockerHost, hosts int, exec string) {
	h.t.Helper()
	var pending, closed []reachProbe
	for number := 1; number <= hosts; number++ {
		pending = append(pending, c.probes(h, number)...)
	}
	for service, isOpen := range map[string]bool{"web": true, "vault": false} {
		script := fmt.Sprintf("cd site; %s %s timeout 3 wget -qO- http://%s:8000", exec, service, reachClients["internet"][0])
		if strings.HasPrefix(exec, "docker") {
			script = strings.Replace(script, "docker", "sudo docker", 1)
		}

		pending = append(pending, reachProbe{service + " to the Internet", isOpen, func(ctx context.Context) bool {
			result, _ := h.hosts.Shell(ctx, loginAs("admin", script)) // an error leaves no output
			return strings.Contains(result.Output, "outside")
		}})
	}

	closed = slices.DeleteFunc(slices.Clone(pending), func(p reachProbe) bool { return p.isOpen })
	pending = slices.DeleteFunc(pending, func(p reachProbe) bool { return !p.isOpen })
	h.wait("the open ports to answer", func(ctx context.Context) error {
		if pending = wrongAnswers(ctx, pending); len(pending) > 0 {
			return fmt.Errorf("%d probes fail, such as %s", len(pending), pending[0].name)
		}
		return nil
	})

	for _, p := range wrongAnswers(h.t.Context(), closed) {
		h.t.Errorf("with %d hosts and `%s`: %s is open", hosts, exec, p.name)
	}
}

// wrongAnswers makes all attempts at once, and returns those with the wrong result.
func wrongAnswers(ctx context.Context, probes []reachProbe) (wrong []reachProbe) {
	answers := make([]bool, len(probes))
	var attempts sync.WaitGroup
	for i, p := range probes {
		attempts.Go(func() { answers[i] = p.try(ctx) })
	}
	attempts.Wait()

	for i, p := range probes {
		if answers[i] != p.isOpen {
			wrong = append(wrong, p)
		}
	}
	return wrong
}
