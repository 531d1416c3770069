// Package netem compares stream throughput with kernel TCP over a link shaped by the netem qdisc. It is for tests and
// benchmarks, and needs root and sch_netem.
//
// A [Link] is two network namespaces joined by a router namespace that delays and drops packets. A [Pair] is two
// in-process cells, one at each end. The router is needed because of segmentation offload: netem on the sender would
// drop whole batches instead of single packets.
//
// The namespaces are anonymous and vanish with the process.
package netem
