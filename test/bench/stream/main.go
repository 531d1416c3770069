// Command stream benchmarks streams between two cells against kernel TCP. It prints the median of several runs as
// "BENCH name value" lines:
//
//	stream_loopback_mb_s               one stream between two in-process daemons on loopback
//	stream_loopback_cpu_mb_s           the same by CPU time, as if each had its own CPU
//	tcp_loopback_mb_s                  kernel TCP on loopback
//	stream_50ms_mb_s                   one simulated stream, 50 ms RTT
//	stream_50ms_1pct_mb_s              the same with 1% loss
//	exec_echo_over_rtt_ms              simulated echo latency above the RTT, next to a bulk stream
//	link_stream_50ms_mb_s              one stream over the emulated link, 50 ms RTT
//	link_stream_50ms_1pct_mb_s         the same with 1% loss
//	tcp_50ms_mb_s, tcp_50ms_1pct_mb_s  TCP CUBIC over the emulated link
//	link_exec_echo_over_rtt_ms         echo latency added by a bulk stream on the emulated link
//
// The emulated link joins two TUN devices with added delay and loss. It is skipped without root.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"colloid.net/test/bench/netem"
)

var (
	runs = flag.Int("runs", 3, "runs per benchmark; the median is printed")
	only = flag.String("only", "", "measure only: loopback, simulator or link")
	size = flag.Int("size", 512, "MiB per run on loopback")
)

func main() {
	flag.Parse()
	log.SetFlags(0)
	if *only == "" || *only == "loopback" {
		measureLoopback()
	}
	if *only == "" || *only == "simulator" {
		measureSimulator()
	}
	if *only == "" || *only == "link" {
		measureLink()
	}
}

func bench(name string, value float64) { fmt.Printf("BENCH %s %.3f\n", name, value) }

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// cpuTime returns this process's CPU time.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	must(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func measureLoopback() {
	var stream, cpu, tcp []float64
	for range *runs {
		ends, err := netem.Loopback()
		must(err)
		p := newPair(ends)
		before := cpuTime()
		stream = append(stream, p.send(*size<<20).Rate())
		cpu = append(cpu, float64(*size<<20)/((cpuTime()-before).Seconds()/2)/1e6)
		p.close()
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		must(err)
		tcp = append(tcp, overTCP(listener, func() (net.Conn, error) {
			return net.Dial("tcp", listener.Addr().String())
		}, *size<<20, time.Minute))
	}

	bench("stream_loopback_mb_s", median(stream))
	bench("stream_loopback_cpu_mb_s", median(cpu))
	bench("tcp_loopback_mb_s", median(tcp))
}

// overTCP sends up to total bytes for at most limit and returns MB/s.
func overTCP(listener net.Listener, dial func() (net.Conn, error), total int, limit time.Duration) float64 {
	go func() {
		c, err := dial()
		must(err)
		defer c.Close()

		piece := make([]byte, 64<<10)
		_ = c.SetDeadline(time.Now().Add(limit))
		for left := total; left > 0; left -= len(piece) {
			if _, err := c.Write(piece); err != nil {
				return
			}
		}
	}()

	c, err := listener.Accept()
	must(err)
	defer listener.Close()
	defer c.Close()

	begin := time.Now()
	_ = c.SetReadDeadline(begin.Add(limit))
	got, err := io.Copy(io.Discard, c)
	if err != nil && !os.IsTimeout(err) {
		log.Print(err)
	}

	return float64(got) / time.Since(begin).Seconds() / 1e6
}
