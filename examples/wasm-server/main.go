// Command wasm-server is an HTTP server for a Wasm workload with a port. Build it with GOOS=wasip1 GOARCH=wasm.
package main

import (
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"syscall"
)

func main() {
	fd, err := strconv.Atoi(os.Getenv("LISTEN_FDS_FIRST_FD"))
	if err != nil {
		log.Fatal("no listener: add a port to the workload")
	}
	if err := syscall.SetNonblock(fd, true); err != nil {
		log.Fatal(err)
	}

	listener, err := net.FileListener(os.NewFile(uintptr(fd), "listener"))
	if err != nil {
		log.Fatal(err)
	}

	log.Fatal(http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, "hello", os.Getenv("NAME"))
	})))
}
