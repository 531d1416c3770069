// Package commandtest tests package security through the whole CLI, against a fake cluster.
package commandtest
