// Package seal derives keys from a cluster's secret, and encrypts workload secrets for a cell's disk.
//
// Every cell that was ever a member knows the cluster's secret, so it grants nothing. It names the cluster, keys the
// hashes of the store and the digests of secrets, and keeps outsiders from causing handshake work.
package seal
