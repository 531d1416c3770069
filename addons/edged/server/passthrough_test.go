package server

import (
	"bytes"
	"crypto/tls"
	"net"
	"testing"
	"testing/iotest"
)

func FuzzReadServerName(f *testing.F) {
	client, server := net.Pipe()
	go tls.Client(client, &tls.Config{ServerName: "shop.test"}).Handshake()
	hello := make([]byte, helloBytesMax)
	n, _ := server.Read(hello)
	server.Close()
	if name, err := readServerName(iotest.OneByteReader(bytes.NewReader(hello[:n]))); name != "shop.test" {
		f.Fatalf("got %q, %v", name, err)
	}

	f.Add(hello[:n])
	f.Add(hello[:n/2])
	f.Add([]byte("SSH-2.0-OpenSSH\r\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		whole, _ := readServerName(bytes.NewReader(data))
		if split, _ := readServerName(iotest.OneByteReader(bytes.NewReader(data))); split != whole {
			t.Errorf("the name is %q or %q, depending on the segments", whole, split)
		}
	})
}
