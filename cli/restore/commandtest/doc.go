// Package commandtest tests package restore through the whole CLI, against a fake cluster.
package commandtest
