// Package commandtest tests package workloads through the whole CLI, against a fake cluster.
package commandtest
