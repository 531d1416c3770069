//go:build !linux

package client

// ServiceInstalled reports false, because cells run only on Linux.
func ServiceInstalled() bool { return false }

func accessDenied(string) bool { return false }
