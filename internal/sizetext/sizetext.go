// Package sizetext reads and writes the sizes in workload files, policy files and flags.
package sizetext

import (
	"math"
	"regexp"
	"strconv"
	"strings"
)

// prefixes are those of the successive powers of 1,024. As in Docker, all units are binary.
const prefixes = "kmgt"

var pattern = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?)([` + prefixes + `])i?b?$`)

// Parse converts a size such as 512M, 256Mi or 1.5gb to bytes, rounding up. A size needs a unit.
func Parse(text string) (bytes int64, ok bool) {
	match := pattern.FindStringSubmatch(strings.ToLower(text))
	if match == nil {
		return 0, false
	}

	value, err := strconv.ParseFloat(match[1], 64)
	value = math.Ceil(math.Ldexp(value, 10*(strings.Index(prefixes, match[2])+1)))
	if err != nil || value >= math.MaxInt64 {
		return 0, false
	}
	return int64(value), true
}

// Format uses the largest unit that represents a size exactly, or none.
func Format(bytes int64) string {
	unit := ""
	for _, prefix := range prefixes {
		if bytes != 0 && bytes%1024 == 0 {
			bytes, unit = bytes/1024, string(prefix)+"b"
		}
	}
	return strconv.FormatInt(bytes, 10) + unit
}
