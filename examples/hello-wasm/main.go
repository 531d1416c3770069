//go:build wasip1

// Command hello-wasm is a WebAssembly module in Go. It greets its argument, reports its cell and counts greetings in
// the cluster's key-value store. Build it with
//
//	GOOS=wasip1 GOARCH=wasm go build -buildmode=c-shared -o hello.wasm ./examples/hello-wasm
//
// and invoke it with `colloid wasm invoke hello WORLD`. It needs the capabilities kv_read and kv_write, plus clock,
// random, env and stdio for the Go runtime. hello.wat is an example in text format.
package main

import (
	"strconv"
	"syscall" // importing os for Getenv would make the module a sixth larger
	"unsafe"
)

// The host functions that it uses; docs/reference/wasm.md has all of them.
//
//go:wasmimport colloid colloid_argument
func hostArgument(index uint32, buffer unsafe.Pointer, length uint32) int32

//go:wasmimport colloid colloid_output
func hostOutput(buffer unsafe.Pointer, length uint32) int32

//go:wasmimport colloid colloid_kv_get
func hostGet(key unsafe.Pointer, keyLength uint32, buffer unsafe.Pointer, length uint32) int32

//go:wasmimport colloid colloid_kv_set
func hostSet(key unsafe.Pointer, keyLength uint32, value unsafe.Pointer, valueLength uint32) int32

var (
	buffer [1024]byte
	key    = []byte("greetings")
)

//go:wasmexport colloid_invoke
func invoke() int32 {
	name := "nobody"
	if n := hostArgument(0, unsafe.Pointer(&buffer[0]), uint32(len(buffer))); n >= 0 {
		name = string(buffer[:min(int(n), len(buffer))])
	}

	count := 0
	if n := hostGet(unsafe.Pointer(&key[0]), uint32(len(key)), unsafe.Pointer(&buffer[0]), 20); n > 0 {
		count, _ = strconv.Atoi(string(buffer[:min(n, 20)]))
	}

	count++
	cell, _ := syscall.Getenv("COLLOID_CELL")
	value := strconv.AppendInt(nil, int64(count), 10)
	hostSet(unsafe.Pointer(&key[0]), uint32(len(key)), unsafe.Pointer(&value[0]), uint32(len(value)))
	text := []byte("hello " + name + " from cell " + cell + ", greeting " + string(value) + "\n")
	return hostOutput(unsafe.Pointer(&text[0]), uint32(len(text)))
}

// sign appends its argument to a guest book and returns the book. It needs a volume at /data, fs_read and fs_write.
//
//go:wasmexport sign
func sign() int32 {
	n := hostArgument(0, unsafe.Pointer(&buffer[0]), uint32(len(buffer)))
	fd, err := syscall.Open("/data/book", syscall.O_CREAT|syscall.O_RDWR|syscall.O_APPEND, 0o600)
	if err != nil {
		return 1
	}
	defer syscall.Close(fd)

	if _, err := syscall.Write(fd, append(buffer[:min(max(int(n), 0), len(buffer))], '\n')); err != nil {
		return 1
	}

	size, _ := syscall.Pread(fd, buffer[:], 0)
	return hostOutput(unsafe.Pointer(&buffer[0]), uint32(size))
}

func main() {}
