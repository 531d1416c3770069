package workload

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/sizetext"
	"colloid.net/internal/timetext"
)

// number parses an unsigned decimal number no greater than limit.
func number(text string, limit uint64) (uint64, bool) {
	value, err := strconv.ParseUint(text, 10, 64)
	return value, err == nil && value <= limit && text[0] != '+'
}

// unit is a suffix and its value in the smallest unit.
type unit struct {
	suffix string
	factor uint64
}

// Units for formatUnits, from large to small.
var (
	durationUnits = []unit{{"h", 3600 * 1000}, {"m", 60 * 1000}, {"s", 1000}, {"ms", 1}}
	memoryUnits   = []unit{{"gb", 1024}, {"mb", 1}}
)

// parseDuration converts a duration such as 500ms, 1.5s or 1m30s to milliseconds.
func parseDuration(text string) (uint32, bool) {
	d, err := timetext.ParseDuration(text)
	ok := err == nil && d%time.Millisecond == 0
	return uint32(d.Milliseconds()), ok && d.Milliseconds() <= math.MaxUint32
}

// parseSize converts a size to MiB, rounding up.
func parseSize(text string) (uint32, bool) {
	const mebibyte = 1 << 20
	bytes, ok := sizetext.Parse(text)
	if !ok || bytes > math.MaxUint32*mebibyte {
		return 0, false
	}
	return uint32((bytes + mebibyte - 1) / mebibyte), true
}

// formatUnits prints value in the largest unit that divides it.
func formatUnits(value uint32, units []unit) string {
	for _, u := range units {
		if uint64(value)%u.factor == 0 && value > 0 {
			return strconv.FormatUint(uint64(value)/u.factor, 10) + u.suffix
		}
	}
	return "0" + units[len(units)-1].suffix
}

// parseCPU reads 500m, 2 or 1.5 as thousandths of a core.
func parseCPU(text string) (uint32, bool) {
	if digits, milli := strings.CutSuffix(text, "m"); milli {
		value, ok := number(digits, CPUMillicoresMax)
		return uint32(value), ok
	}

	whole, fraction, point := strings.Cut(text, ".")
	if point && (fraction == "" || len(fraction) > 3) {
		return 0, false
	}

	fraction += "000"[len(fraction):]
	cores, ok := number(whole, CPUMillicoresMax/1000)
	part, partOK := number(fraction, 999)
	value := cores*1000 + part
	return uint32(value), ok && partOK && value <= CPUMillicoresMax
}

func formatCPU(millicores uint32) string {
	if millicores%1000 == 0 {
		return strconv.FormatUint(uint64(millicores)/1000, 10)
	}
	return strconv.FormatUint(uint64(millicores), 10) + "m"
}

// Mebibytes is a size that is written as in a workload file, such as 512mb or 2gb. It can be the value of a flag.
type Mebibytes uint32

// String returns the size in the largest unit that represents it exactly, or "" for 0.
func (m Mebibytes) String() string {
	if m == 0 {
		return ""
	}
	return formatUnits(uint32(m), memoryUnits)
}

// Set parses a size above 0.
func (m *Mebibytes) Set(text string) error {
	value, ok := parseSize(text)
	if !ok || value == 0 {
		return fmt.Errorf("invalid size %.40q, expected one such as 512mb or 2gb", text)
	}

	*m = Mebibytes(value)
	return nil
}

// Type names the kind of value in the help of a flag.
func (Mebibytes) Type() string { return "SIZE" }
