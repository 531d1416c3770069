// Command core benchmarks the store, anti-entropy, gossip, the simulator and datagram reception. It prints
// the median of several runs as "BENCH name value" lines.
package main

import (
	"flag"
	"fmt"
	"log"
	"slices"
)

var runs = flag.Int("runs", 3, "runs per benchmark; the median is printed")

var only = flag.String("only", "", "one part: store, antientropy, gossip, simulator or receive")

func main() {
	flag.Parse()
	log.SetFlags(0)
	for _, part := range []struct {
		name    string
		measure func()
	}{
		{"store", measureStore}, {"antientropy", measureAntiEntropy}, {"gossip", measureGossip},
		{"simulator", measureSimulator}, {"receive", measureReceive},
	} {
		if *only == "" || *only == part.name {
			part.measure()
		}
	}
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return sorted[len(sorted)/2]
}

// medianOf repeats a measurement and returns the median.
func medianOf(f func() float64) float64 {
	values := make([]float64, *runs)
	for i := range values {
		values[i] = f()
	}
	return median(values)
}

func bench(name string, value float64) { fmt.Printf("BENCH %s %.3f\n", name, value) }

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
