// Command consoled serves the web console or Prometheus metrics. "colloid console" and "colloid cluster metrics" execute it,
// which keeps HTTP servers out of the CLI and meshd.
package main

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"golang.org/x/net/netutil"

	"colloid.net/addons/console"
	"colloid.net/addons/console/feed"
	"colloid.net/addons/console/metrics"
	"colloid.net/internal/debugsock"
	"colloid.net/internal/safepath"
	"colloid.net/internal/service"
)

const connectionsMax = 512

var (
	mode     = flag.String("mode", "", "console or metrics")
	socket   = flag.String("socket", "", "path of the local API socket")
	cli      = flag.String("cli", "", "path of the colloid binary")
	cluster  = flag.String("cluster-flag", "", "flag of colloid that selects a remote cluster")
	address  = flag.String("listen", "", "address to listen on")
	certFile = flag.String("tls-cert", "", "PEM certificate chain")
	keyFile  = flag.String("tls-key", "", "PEM private key")
	urlFile  = flag.String("url-file", "", "file to write the URL to")
	readOnly = flag.Bool("read-only", false, "refuse all changes")
)

func main() {
	flag.Parse()
	if *mode != "console" && *mode != "metrics" {
		fmt.Fprintln(os.Stderr, "consoled is an internal command: run `colloid console` or `colloid cluster metrics`")
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	if err := run(ctx); err != nil {
		fmt.Fprintf(os.Stderr, "colloid %s: %v\n", *mode, err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	listener, certificate, err := listen()
	if err != nil {
		return err
	}
	defer listener.Close()

	if directory := os.Getenv("RUNTIME_DIRECTORY"); directory != "" { // set by systemd
		slog.SetDefault(service.NewLogger(*mode, os.Stderr))
		stopDebugging := debugsock.Start(directory)
		defer stopDebugging()
	}

	server := &http.Server{
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 15 * time.Second, WriteTimeout: time.Minute,
		IdleTimeout: time.Minute, MaxHeaderBytes: 64 << 10,
	}

	url := baseURL(listener.Addr().(*net.TCPAddr), certificate)
	var source *feed.Feed
	if *mode == "metrics" {
		source = feed.New(feed.Options{Socket: *socket, Interval: 2 * time.Second, LocalUsage: true})
		server.Handler, url = metrics.New(source), url+"/metrics"
	} else {
		source = feed.New(feed.Options{Socket: *socket, Interval: 250 * time.Millisecond})
		options := console.Options{
			Feed: source, Socket: *socket, CLI: *cli, Token: rand.Text(), ReadOnly: *readOnly, Certificate: certificate,
			ClusterFlag: *cluster,
		}
		// Browsers never send the fragment, so the token stays out of logs and Referer headers.
		server.Handler, url = console.New(options), url+"/#token="+options.Token
	}

	go source.Run(ctx)
	if err := announce(url); err != nil {
		return fmt.Errorf("write the URL: %w", err)
	}

	go service.Notify(ctx, func() { source.Latest() })
	context.AfterFunc(ctx, func() { server.Close() })
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}

	return nil
}

// listen returns the listener and, with TLS, its certificate.
func listen() (net.Listener, *x509.Certificate, error) {
	resolved, err := net.ResolveTCPAddr("tcp", *address)
	if err != nil {
		return nil, nil, fmt.Errorf("--listen: %w", err)
	}

	var pair tls.Certificate
	if *certFile != "" {
		pair, err = tls.LoadX509KeyPair(*certFile, *keyFile)
		if err != nil {
			return nil, nil, fmt.Errorf("load the TLS certificate: %w", err)
		}
	} else if *mode == "console" && !resolved.IP.IsLoopback() {
		return nil, nil, fmt.Errorf("--listen %s is not a loopback address: add --tls-cert and --tls-key, "+
			"or use an SSH tunnel", *address)
	}

	listener, err := net.Listen("tcp", resolved.String())
	if err != nil {
		return nil, nil, fmt.Errorf("%w: choose another address with --listen", err)
	}
	listener = netutil.LimitListener(listener, connectionsMax)
	if *certFile != "" {
		listener = tls.NewListener(listener, &tls.Config{Certificates: []tls.Certificate{pair}})
	}

	return listener, pair.Leaf, nil
}

// baseURL returns the server's URL, with a host for which the certificate is valid.
func baseURL(address *net.TCPAddr, certificate *x509.Certificate) string {
	if certificate == nil {
		return "http://" + address.String()
	}

	host := address.IP.String()
	switch {
	case certificate.VerifyHostname(host) == nil:
	case len(certificate.DNSNames) > 0:
		own, _ := os.Hostname()
		own, _, _ = strings.Cut(own, ".")
		host = strings.Replace(certificate.DNSNames[0], "*", own, 1)
	case len(certificate.IPAddresses) > 0:
		host = certificate.IPAddresses[0].String()
	}

	return "https://" + net.JoinHostPort(host, fmt.Sprint(address.Port))
}

// announce prints the URL, or stores it in a new file that only this user can read.
func announce(url string) error {
	if *urlFile == "" {
		_, err := fmt.Println(url)
		return err
	}
	if info, err := os.Lstat(*urlFile); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", *urlFile)
	}

	return safepath.WriteFile(*urlFile, []byte(url+"\n"), 0o600)
}
