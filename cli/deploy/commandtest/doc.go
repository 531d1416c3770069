// Package commandtest tests package deploy through the whole CLI, against a fake cluster.
package commandtest
