// Package version reports the build version. All binaries of a build report the same text, so `colloid cells` reveals a
// partial upgrade.
package version

import (
	"runtime/debug"
	"strings"
)

// Stamped is set by the linker (-X colloid.net/internal/version.Stamped=...); empty in plain builds.
var Stamped string

// Format is the number of this version's format. It follows the last one in test/compat/released.txt, and packaging/install.sh
// and packaging/scripts/preinstall repeat it.
const Format = 4

// String returns the stamped version, else "devel" with the revision the toolchain recorded.
func String() string {
	if Stamped != "" {
		return Stamped
	}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "devel"
	}
	return describe(info.Settings)
}

func describe(settings []debug.BuildSetting) string {
	var revision string
	var modified bool
	for _, s := range settings {
		switch s.Key {
		case "vcs.revision":
			revision = s.Value
		case "vcs.modified":
			modified = s.Value == "true"
		}
	}

	var text strings.Builder
	text.WriteString("devel")
	if revision != "" {
		text.WriteString("+" + revision[:min(12, len(revision))])
	}
	if modified {
		text.WriteString("-dirty")
	}

	return text.String()
}
