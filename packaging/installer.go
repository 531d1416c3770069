// Package packaging has the scripts that build and install a release.
package packaging

import _ "embed"

// Installer is install.sh, without the key and the version of a signed release.
//
//go:embed install.sh
var Installer string
