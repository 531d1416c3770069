package main

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"
)

func TestServesTLSAndKeepsTheURLPrivate(t *testing.T) {
	t.Chdir(t.TempDir())
	*mode, *socket, *address, *certFile, *urlFile = "console", "./absent.sock", ":0", "", "url"
	if err := run(t.Context()); err == nil || !strings.Contains(err.Error(), "--tls-cert") {
		t.Fatalf("a public address without TLS: %v", err)
	}

	donor := httptest.NewTLSServer(nil) // provides a certificate and a client that trusts it
	defer donor.Close()

	key, _ := x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey)
	*address, *certFile, *keyFile = "127.0.0.1:0", "cert", "key"
	os.WriteFile("cert", pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw}), 0o600)
	os.WriteFile("key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600)
	os.WriteFile("url", nil, 0o644)
	exited, exit := context.WithCancelCause(context.Background())
	go func() { exit(run(t.Context())) }()
	t.Cleanup(func() { <-exited.Done() })

	var url []byte
	for ; len(url) == 0; url, _ = os.ReadFile("url") {
		if time.Sleep(10 * time.Millisecond); exited.Err() != nil {
			t.Fatal(context.Cause(exited))
		}
	}

	if info, _ := os.Stat("url"); info.Mode() != 0o600 {
		t.Errorf("the URL file has mode %v", info.Mode())
	}

	origin, token, _ := strings.Cut(strings.TrimSpace(string(url)), "/#token=")
	request, _ := http.NewRequest("GET", origin+"/api/state", nil)
	request.Header = http.Header{"Authorization": {"Bearer " + token}, "Origin": {origin}}
	response, err := donor.Client().Do(request)
	if err != nil || response.StatusCode != http.StatusOK || response.TLS == nil {
		t.Fatalf("%s: %v, %v", url, response, err)
	}

	response.Body.Close()
}
