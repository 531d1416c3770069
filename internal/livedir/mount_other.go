//go:build !linux

package livedir

// IsPlaceholder reports false, because only a Linux machine can be a host.
func IsPlaceholder(string) bool { return false }
