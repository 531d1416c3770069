// Package sysctl changes kernel network settings in the network namespace of the calling thread.
package sysctl

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

const root = "/proc/sys/net/"

func get(path string) (string, error) {
	text, err := os.ReadFile(root + path)
	return strings.Join(strings.Fields(string(text)), " "), err
}

// Set applies settings of the form "ipv4/ip_forward=1". It ignores IPv6 settings on a kernel without IPv6.
func Set(settings ...string) error {
	for _, setting := range settings {
		path, value, _ := strings.Cut(setting, "=")
		current, err := get(path)
		if current == value || errors.Is(err, fs.ErrNotExist) && strings.HasPrefix(path, "ipv6/") {
			continue
		}
		if err := os.WriteFile(root+path, []byte(value), 0); err != nil {
			return fmt.Errorf("set net/%s to %s: %w", path, value, err)
		}
	}
	return nil
}

// ForwardIPv6 enables IPv6 forwarding. Interfaces that accept router advertisements keep doing so; by default a
// forwarding host ignores them and would lose its address.
func ForwardIPv6() error {
	var settings []string
	paths, _ := filepath.Glob(root + "ipv6/conf/*/accept_ra")
	for _, path := range paths {
		if value, _ := get(path[len(root):]); value == "1" {
			settings = append(settings, path[len(root):]+"=2")
		}
	}
	return Set(append(settings, "ipv6/conf/all/forwarding=1")...)
}

// ForwardsIPv6 reports whether IPv6 forwarding is on.
func ForwardsIPv6() bool {
	value, _ := get("ipv6/conf/all/forwarding")
	return value == "1"
}

// HasIPv6 reports whether new interfaces get IPv6.
func HasIPv6() bool {
	all, _ := get("ipv6/conf/all/disable_ipv6")
	fresh, _ := get("ipv6/conf/default/disable_ipv6")
	return all == "0" && fresh == "0"
}
