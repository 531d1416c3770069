// Package commandtest tests package instances through the whole CLI, against a fake cluster.
package commandtest
