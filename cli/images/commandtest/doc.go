// Package commandtest tests package images through the whole CLI, against a fake cluster.
package commandtest
