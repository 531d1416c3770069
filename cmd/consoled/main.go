// Command consoled serves the web console or Prometheus metrics. "colloid console" and "colloid cluster metrics" execute it
// on a cell, which keeps HTTP servers out of meshd.
package main

import (
	"context"
	"crypto/x509"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"colloid.net/addons/console"
	"colloid.net/addons/console/feed"
	"colloid.net/addons/console/metrics"
	"colloid.net/internal/debugsock"
	"colloid.net/internal/service"
)

var (
	mode     = flag.String("mode", "", "console or metrics")
	socket   = flag.String("socket", "", "path of the local API socket")
	cli      = flag.String("cli", "", "path of the colloid binary")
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
	if directory := os.Getenv("RUNTIME_DIRECTORY"); directory != "" { // set by systemd
		slog.SetDefault(service.NewLogger(*mode, os.Stderr))
		stopDebugging := debugsock.Start(directory)
		defer stopDebugging()
	}

	var source *feed.Feed
	endpoint := console.Endpoint{
		Address: *address, CertFile: *certFile, KeyFile: *keyFile, IsPublic: *mode == "metrics",
		URLFile: *urlFile, Output: os.Stdout,
		Ready: func() { service.Notify(ctx, func() { source.Latest() }) },
	}

	if *mode == "console" {
		source = console.NewFeed(*socket)
		return endpoint.ServeConsole(ctx, console.Options{Feed: source, Socket: *socket, CLI: *cli, ReadOnly: *readOnly})
	}

	source = feed.New(feed.Options{Socket: *socket, Interval: 2 * time.Second, LocalUsage: true})
	go source.Run(ctx)
	return endpoint.Serve(ctx, "/metrics", func(*x509.Certificate) http.Handler { return metrics.New(source) })
}
