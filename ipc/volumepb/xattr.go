package volumepb

import "strings"

// An archive has each extended attribute in a PAX record. The key of a record ends at its first equals sign, so names are
// escaped as GNU tar escapes them.
const xattrPrefix = "SCHILY.xattr."

var (
	xattrEscaper   = strings.NewReplacer("%", "%25", "=", "%3D")
	xattrUnescaper = strings.NewReplacer("%25", "%", "%3D", "=")
)

// XattrKey returns the key of the PAX record for an extended attribute.
func XattrKey(name string) string { return xattrPrefix + xattrEscaper.Replace(name) }

// XattrName is the inverse of [XattrKey]. It reports false for the key of any other record.
func XattrName(key string) (name string, ok bool) {
	escaped, ok := strings.CutPrefix(key, xattrPrefix)
	return xattrUnescaper.Replace(escaped), ok
}
