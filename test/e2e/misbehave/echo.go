package main

import (
	"bufio"
	"errors"
	"io"
	"net"
	"net/http"
)

// echo starts the servers of the behaviour "echo".
func echo() error {
	datagrams, errDatagrams := net.ListenPacket("udp4", ":7")
	web, errWeb := net.Listen("tcp4", ":8080")
	streams, errStreams := net.Listen("tcp4", ":7")
	if err := errors.Join(errDatagrams, errWeb, errStreams); err != nil {
		return err
	}

	go func() {
		buffer := make([]byte, 1<<16)
		for size, from, err := datagrams.ReadFrom(buffer); err == nil; size, from, err = datagrams.ReadFrom(buffer) {
			_, _ = datagrams.WriteTo(buffer[:size], from)
		}
	}()

	go accept(streams, func(conn net.Conn) { _, _ = io.Copy(conn, conn) })
	go accept(web, func(conn net.Conn) {
		reader := bufio.NewReader(conn)
		if _, err := http.ReadRequest(reader); err == nil {
			_, _ = io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
			_, _ = io.Copy(conn, reader)
		}
	})

	return nil
}

func accept(listener net.Listener, handle func(net.Conn)) {
	for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
		go func() {
			defer conn.Close()
			handle(conn)
		}()
	}
}
