// Command misbehave is a workload for the end-to-end tests. Its first argument selects the behaviour:
//
//	crash    exit with code 7
//	echo     echo TCP and UDP on port 7, and upgraded HTTP connections on port 8080, over IPv4 only
//	front    serve port 8080 from the journal that the second argument names
//	graceful serve port 8080 like a careful server; the arguments are the times for its start and its stop
//	journal  store and serve /data/journal on port 8080, after the delay in the second argument
//	nosync   execute the remaining arguments, with an fdatasync that does nothing
//	say      print the second argument and wait
//	secret   serve the SHA-256 of $PASSWORD and $COLLOID_FILES/etc/key over HTTP
//	slow     serve HTTP after three seconds
//	yes      print lines as fast as possible
package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// terminated returns a context that SIGTERM cancels.
func terminated() context.Context {
	ctx, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	return ctx
}

func main() {
	if len(os.Args) < 2 {
		os.Exit(7)
	}

	switch os.Args[1] {
	case "echo":
		if err := echo(); err != nil {
			fmt.Fprintln(os.Stderr, "misbehave:", err)
			os.Exit(1)
		}
		<-terminated().Done()
	case "front":
		fmt.Fprintln(os.Stderr, "misbehave:", front(os.Args[2]))
		os.Exit(1)
	case "graceful":
		if err := graceful(os.Args[2], os.Args[3]); err != nil {
			fmt.Fprintln(os.Stderr, "misbehave:", err)
			os.Exit(1)
		}
	case "journal":
		fmt.Fprintln(os.Stderr, "misbehave:", journal(os.Args[2]))
		os.Exit(1)
	case "nosync":
		fmt.Fprintln(os.Stderr, "misbehave:", execWithoutSync(os.Args[2:]))
		os.Exit(1)
	case "say":
		if len(os.Args) > 2 {
			fmt.Println(os.Args[2])
		}
		<-terminated().Done()
	case "secret":
		serve(secrets())
	case "slow":
		time.Sleep(3 * time.Second)
		serve(fmt.Sprintf("slow pid %d\n", os.Getpid()))
	case "yes":
		lines := bytes.Repeat([]byte("yes, and again yes, and once more for the record\n"), 1000)
		for {
			if _, err := os.Stdout.Write(lines); err != nil {
				os.Exit(1)
			}
		}
	default:
		os.Exit(7)
	}
}

// execWithoutSync makes the kernel report each fdatasync as successful without running it. It returns only if it fails.
func execWithoutSync(command []string) error {
	runtime.LockOSThread() // the filter belongs to the thread
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: 0}, // load the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jt: 0, Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO}, // with error number 0
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return errno
	}

	return unix.Exec(command[0], command, os.Environ())
}

func secrets() string {
	key, err := os.ReadFile(filepath.Join(os.Getenv("COLLOID_FILES"), "etc/key"))
	if err != nil {
		fmt.Fprintf(os.Stderr, "misbehave: %v\n", err)
		os.Exit(1)
	}
	return fmt.Sprintf("%x %x\n", sha256.Sum256([]byte(os.Getenv("PASSWORD"))), sha256.Sum256(key))
}

// serve answers every request in the same way until SIGTERM.
func serve(answer string) {
	server := &http.Server{
		Addr: net.JoinHostPort(os.Getenv("COLLOID_ADDRESS"), os.Getenv("PORT")), ReadHeaderTimeout: 5 * time.Second,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, answer) }),
	}

	ctx, done := terminated(), make(chan struct{})
	go func() {
		defer close(done)
		<-ctx.Done()
		limit, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		_ = server.Shutdown(limit)
	}()
	if err := server.ListenAndServe(); err != http.ErrServerClosed {
		fmt.Fprintf(os.Stderr, "misbehave: %v\n", err)
		os.Exit(1)
	}

	<-done
}
