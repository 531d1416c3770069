// Package commandtest tests package cluster through the whole CLI, against a fake cluster.
package commandtest
