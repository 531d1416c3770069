// Package resolvconf reads and writes the format of /etc/resolv.conf; see resolv.conf(5).
package resolvconf

import (
	"net/netip"
	"os"
	"strings"
)

// Path is the host's file.
const Path = "/etc/resolv.conf"

// ServersMax is the C library's limit on name servers.
const ServersMax = 3

// ShortNames is the first search domain of a container that has any. The resolver answers NAME.ShortNames as it does
// NAME, so that no host in another search domain can hide a workload.
const ShortNames = "short.colloid"

// Config is the content of a file.
type Config struct {
	Servers []netip.Addr
	Search  []string
	Options []string
}

// Load reads a file. Like the C library, it treats an unreadable file as an empty one.
func Load(path string) Config {
	text, _ := os.ReadFile(path)
	return Parse(string(text))
}

// Parse skips the lines that it does not understand.
func Parse(text string) (c Config) {
	for line := range strings.Lines(text) {
		if comment := strings.IndexAny(line, "#;"); comment >= 0 {
			line = line[:comment]
		}

		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}

		switch words[0] {
		case "nameserver":
			if a, err := netip.ParseAddr(words[1]); err == nil && len(c.Servers) < ServersMax {
				c.Servers = append(c.Servers, a)
			}
		case "search", "domain": // the last of either counts
			c.Search = words[1:]
		case "options":
			c.Options = append(c.Options, words[1:]...)
		}
	}

	return c
}

// String returns the text of a file.
func (c Config) String() string {
	var text strings.Builder
	for _, address := range c.Servers {
		text.WriteString("nameserver " + address.String() + "\n")
	}

	if len(c.Search) > 0 {
		text.WriteString("search " + strings.Join(c.Search, " ") + "\n")
	}
	if len(c.Options) > 0 {
		text.WriteString("options " + strings.Join(c.Options, " ") + "\n")
	}

	return text.String()
}
