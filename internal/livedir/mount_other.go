//go:build !linux

package livedir

// IsStub reports false, because only a Linux machine can be a host.
func IsStub(string) bool { return false }
