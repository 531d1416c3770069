// Command edge measures edged beside Caddy and HAProxy. All three run on one cell in front of the same process, without
// access logs, and wrk drives them in turn over keep-alive connections. It needs root, caddy, haproxy and wrk.
package main

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"colloid.net/test/cluster"
)

// proxies listen on the ports 81 to 83 for HTTP, and 441 to 443 for HTTPS.
var proxies = []string{"edge", "caddy", "haproxy"}

const (
	caddyfile = `{
	admin off
	auto_https off
}
(proxy) {
	reverse_proxy %[1]s:8080 {
		transport http {
			keepalive_idle_conns_per_host 256
			compression off
		}
	}
}
http://plain:82 {
	import proxy
}
https://localhost:442 {
	tls %[2]s %[2]s
	import proxy
}
`
	haproxyConfig = `global
	maxconn 256
listen web
	mode http
	bind :83
	bind :443 ssl crt %[2]s
	option forwardfor
	server web %[1]s:8080
`
)

// check panics, so that the deferred cleanup runs.
func check(errs ...error) {
	if err := errors.Join(errs...); err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func main() {
	cluster.RunKeeper()
	binaries := flag.String("bin", "../../bin", "directory with the binaries")
	seconds := flag.Int("seconds", 10, "duration of each of the three rounds")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	c := must(cluster.Start(ctx, cluster.Options{
		Name: "colloid-bench", Cells: 1, Binaries: must(filepath.Abs(*binaries)), Programs: []string{"hello"},
		Helpers: []string{"edged"}, HelperPolicies: map[string]string{"edged": "listen http :81; listen https :441"},
	}))
	defer c.Close()

	file := func(format string, arguments ...any) string {
		name := filepath.Join(c.Directory, rand.Text())
		check(os.WriteFile(name, fmt.Appendf(nil, format, arguments...), 0o600))
		return name
	}

	cell, pair := c.Cells[0], file("%s", keyPair())
	must(cell.Command(ctx, "apply", "--wait", "-f",
		file("spread web { process %s; port 8080; ingress plain tls=none; ingress localhost tls=local }", c.Program("hello"))))
	for _, command := range []*exec.Cmd{
		exec.Command("caddy", "run", "--adapter", "caddyfile", "--config", file(caddyfile, cell.Address, pair)),
		exec.Command("haproxy", "-f", file(haproxyConfig, cell.Address, pair)),
	} {
		command.Env = []string{"HOME=" + c.Directory}
		check(cell.Do(command.Start))
		defer func() { _, _ = command.Process.Kill(), command.Wait() }()
	}

	time.Sleep(3 * time.Second)
	compare(cell, "_http", "plain", "http://localhost:8", *seconds)
	compare(cell, "", "localhost", "https://localhost:44", *seconds)
}

var result = regexp.MustCompile(`(?s)\s99%\s+(\S+).*Requests/sec:\s+(\S+)`)

// compare reports the medians of three interleaved rounds.
func compare(cell *cluster.Cell, suffix, host, url string, seconds int) {
	var rates, latencies [3][3]float64
	for round := range 3 {
		for i := range proxies {
			var output []byte
			check(cell.Do(func() (err error) {
				output, err = exec.Command("wrk", "-t1", "-c64", fmt.Sprint("-d", seconds), "--latency", "-H", "Host: "+host,
					fmt.Sprint(url, i+1)).CombinedOutput()
				return err
			}))

			match := result.FindStringSubmatch(string(output))
			if match == nil || strings.Contains(string(output), "Non-2xx") || strings.Contains(string(output), "errors") {
				log.Panicf("%s failed requests:\n%s", proxies[i], output)
			}

			rates[i][round] = must(strconv.ParseFloat(match[2], 64))
			latencies[i][round] = 1000 * must(time.ParseDuration(match[1])).Seconds()
		}
	}

	for i, name := range proxies {
		slices.Sort(rates[i][:])
		slices.Sort(latencies[i][:])
		fmt.Printf("BENCH %[1]s_rps %.0[2]f\nBENCH %[1]s_p99_ms %.1[3]f\n", name+suffix, rates[i][1], latencies[i][1])
	}

	fmt.Printf("BENCH edge_vs_caddy%s_ratio %.2f\n", suffix, rates[0][1]/rates[1][1])
	fmt.Printf("BENCH edge_p99_vs_caddy%s_ratio %.2f\n", suffix, latencies[0][1]/latencies[1][1])
}

func keyPair() []byte {
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	c := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().Add(time.Hour), DNSNames: []string{"localhost"}}
	return slices.Concat(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: must(x509.CreateCertificate(rand.Reader, c, c, key.Public(), key))}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(key))}))
}
