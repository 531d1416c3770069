package console

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"colloid.net/addons/console/feed"
	"colloid.net/internal/safepath"
	"golang.org/x/net/netutil"
)

const connectionsMax = 512

// Endpoint says where a server listens, and where its URL goes.
type Endpoint struct {
	Address           string
	CertFile, KeyFile string // PEM; empty without TLS
	IsPublic          bool   // any address may be served without TLS
	URLFile           string // if empty, the URL goes to Output
	Output            io.Writer
	Ready             func() // if set, runs in a goroutine once the URL is known
}

// NewFeed returns a feed of the state at an API socket, for Options.Feed.
func NewFeed(socket string) *feed.Feed {
	return feed.New(feed.Options{Socket: socket, Interval: 250 * time.Millisecond})
}

// ServeConsole runs options.Feed, and serves the console with a new token until ctx is done.
func (e Endpoint) ServeConsole(ctx context.Context, options Options) error {
	go options.Feed.Run(ctx)

	// Browsers never send the fragment, so the token stays out of logs and Referer headers.
	options.Token = rand.Text()
	return e.Serve(ctx, "/#token="+options.Token, func(certificate *x509.Certificate) http.Handler {
		options.Certificate = certificate
		return New(options)
	})
}

// Serve announces the URL of a path, and serves a handler until ctx is done. The certificate is nil without TLS.
func (e Endpoint) Serve(ctx context.Context, path string, newHandler func(*x509.Certificate) http.Handler) error {
	listener, certificate, err := e.listen()
	if err != nil {
		return err
	}
	defer listener.Close()

	server := &http.Server{
		Handler:           newHandler(certificate),
		ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 15 * time.Second, WriteTimeout: time.Minute,
		IdleTimeout: time.Minute, MaxHeaderBytes: 64 << 10,
	}

	url := baseURL(listener.Addr().(*net.TCPAddr), certificate) + path
	if err := e.announce(url); err != nil {
		return fmt.Errorf("write the URL: %w", err)
	}
	if e.Ready != nil {
		go e.Ready()
	}

	context.AfterFunc(ctx, func() { server.Close() })
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// listen returns the listener and, with TLS, its certificate.
func (e Endpoint) listen() (net.Listener, *x509.Certificate, error) {
	resolved, err := net.ResolveTCPAddr("tcp", e.Address)
	if err != nil {
		return nil, nil, fmt.Errorf("--listen: %w", err)
	}

	var pair tls.Certificate
	if e.CertFile != "" {
		pair, err = tls.LoadX509KeyPair(e.CertFile, e.KeyFile)
		if err != nil {
			return nil, nil, fmt.Errorf("load the TLS certificate: %w", err)
		}
	} else if !e.IsPublic && !resolved.IP.IsLoopback() {
		return nil, nil, fmt.Errorf("--listen %s is not a loopback address: add --tls-cert and --tls-key, "+
			"or use an SSH tunnel", e.Address)
	}

	listener, err := net.Listen("tcp", resolved.String())
	if err != nil {
		return nil, nil, fmt.Errorf("%w: choose another address with --listen", err)
	}
	listener = netutil.LimitListener(listener, connectionsMax)
	if e.CertFile != "" {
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
func (e Endpoint) announce(url string) error {
	if e.URLFile == "" {
		_, err := fmt.Fprintln(e.Output, url)
		return err
	}
	if info, err := os.Lstat(e.URLFile); err == nil && !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", e.URLFile)
	}

	return safepath.WriteFile(e.URLFile, []byte(url+"\n"), 0o600)
}
