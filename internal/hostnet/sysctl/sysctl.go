// Package sysctl changes kernel network settings in the network namespace of the calling thread.
package sysctl

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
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
		withoutIPv6 := errors.Is(err, fs.ErrNotExist) && strings.HasPrefix(path, "ipv6/")
		if current == value || withoutIPv6 {
			continue
		}
		if err := os.WriteFile(root+path, []byte(value), 0); err != nil {
			return fmt.Errorf("set net/%s to %s: %w", path, value, err)
		}
	}

	return nil
}

// Get returns the value of a setting such as "ipv4/ip_forward", or "" if the kernel lacks it.
func Get(path string) string {
	value, _ := get(path)
	return value
}

// HasIPv6 reports whether new interfaces get IPv6.
func HasIPv6() bool {
	all, _ := get("ipv6/conf/all/disable_ipv6")
	fresh, _ := get("ipv6/conf/default/disable_ipv6")
	return all == "0" && fresh == "0"
}
