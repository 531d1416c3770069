package cli

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"colloid.net/ipc/api"
	"colloid.net/workload"
)

// counted formats n and a noun, adding "s" unless n is 1.
func counted(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return strconv.Itoa(n) + " " + what + "s"
}

// liveValues returns the entries that are not deletions.
func liveValues(entries *api.Entries) []api.EntryValue {
	var live []api.EntryValue
	for _, v := range entries.Entries {
		if !v.Deleted {
			live = append(live, v)
		}
	}
	return live
}

// inConflict reports whether the key has concurrent values.
func inConflict(entries *api.Entries) bool { return len(entries.Entries) > 1 }

// expectation returns the digest for a compare-and-swap against entries.
func expectation(entries *api.Entries) (uint64, error) {
	if len(entries.Entries) == 0 && entries.Digest == "" {
		return api.ExpectAbsent, nil
	}
	digest, err := strconv.ParseUint(entries.Digest, 16, 64)
	if err != nil || digest == api.ExpectAny {
		return 0, fail(ExitError, "%s: invalid digest %q from the daemon: check that colloid and meshd are the same version",
			entries.Key, printable(entries.Digest))
	}
	return digest, nil
}

// describeValue shows one value on one line.
func describeValue(key string, v api.EntryValue) string {
	if v.Deleted {
		return "deleted"
	}
	if _, _, ok := workload.SplitKey(key); ok {
		if spec, err := fullSpec(v); err == nil {
			return printable(workload.Summary(spec))
		}
		return fmt.Sprintf("invalid specification (%d bytes)", len(v.Value))
	}
	if v.Text != "" {
		return printable(v.Text)
	}
	return hex.EncodeToString(v.Value)
}

// describeValues summarizes each value of a key on one line, including the settings in which workloads differ.
func describeValues(key string, values []api.EntryValue) []string {
	texts := make([]string, len(values))
	specs := make([]*workload.Spec, len(values))
	for i, v := range values {
		texts[i] = describeValue(key, v)
		if _, _, ok := workload.SplitKey(key); ok && !v.Deleted {
			specs[i], _ = fullSpec(v)
		}
	}
	for i, text := range workload.Summaries(specs) {
		if text != "" {
			texts[i] = printable(text)
		}
	}
	return texts
}

// dotOf formats a value's dot as CELL:SEQUENCE.
func dotOf(v api.EntryValue) string { return fmt.Sprintf("%s:%d", v.Actor, v.Sequence) }

// formatValue shows a value in full, as configuration text if it is a workload.
func formatValue(key string, v api.EntryValue) (string, error) {
	if _, _, ok := workload.SplitKey(key); !ok {
		return describeValue(key, v) + "\n", nil
	}
	spec, err := fullSpec(v)
	if err != nil {
		return "", fmt.Errorf("%s: %w", key, err)
	}
	return workload.Format(key, spec), nil
}

// commented prefixes each line of text with a comment marker.
func commented(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString("# " + strings.TrimRight(line, "\n") + "\n")
	}
	return b.String()
}
