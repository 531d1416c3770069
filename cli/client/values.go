package client

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// LiveValues returns the entries that are not deletions.
func LiveValues(st *Stored) []api.EntryValue {
	var live []api.EntryValue
	for _, v := range st.Entries {
		if !v.Deleted {
			live = append(live, v)
		}
	}
	return live
}

// InConflict reports whether the key has concurrent values.
func InConflict(st *Stored) bool { return len(st.Entries) > 1 }

// Expectation returns the digest for a compare-and-swap against the values of a key.
func Expectation(st *Stored) (uint64, error) {
	if len(st.Entries) == 0 && st.Digest == "" {
		return api.ExpectAbsent, nil
	}

	digest, err := strconv.ParseUint(st.Digest, 16, 64)
	if err != nil || digest == api.ExpectAny {
		return 0, exit.Errorf(exit.Failed, "%s: invalid digest %q from the daemon\n  Check that colloid and meshd are the same version.",
			st.Key, output.Printable(st.Digest))
	}

	return digest, nil
}

// DescribeValue shows one value on one line.
func DescribeValue(key string, v api.EntryValue) string {
	if v.Deleted {
		return "deleted"
	}

	if _, _, ok := workload.SplitKey(key); ok {
		if spec, err := FullSpec(v); err == nil {
			return output.Printable(workload.Summary(spec))
		}
		return fmt.Sprintf("invalid specification (%d bytes)", len(v.Value))
	}

	if v.Text != "" {
		return output.Printable(v.Text)
	}

	return hex.EncodeToString(v.Value)
}

// DescribeValues summarizes each value of a key on one line, including the settings in which workloads differ.
func DescribeValues(key string, values []api.EntryValue) []string {
	texts := make([]string, len(values))
	specs := make([]*workload.Spec, len(values))
	for i, v := range values {
		texts[i] = DescribeValue(key, v)
		if _, _, ok := workload.SplitKey(key); ok && !v.Deleted {
			specs[i], _ = FullSpec(v)
		}
	}

	for i, text := range workload.Summaries(specs) {
		if text != "" {
			texts[i] = output.Printable(text)
		}
	}

	return texts
}

// FormatValue shows a value in full, as configuration text if it is a workload.
func FormatValue(key string, v api.EntryValue) (string, error) {
	if _, _, ok := workload.SplitKey(key); !ok {
		return DescribeValue(key, v) + "\n", nil
	}
	spec, err := FullSpec(v)
	if err != nil {
		return "", fmt.Errorf("%s: %w", key, err)
	}
	return workload.Format(key, spec), nil
}

// Commented prefixes each line of text with a comment marker.
func Commented(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString("# " + strings.TrimRight(line, "\n") + "\n")
	}
	return b.String()
}

// FullSpec decodes a stored workload, including the settings that did not fit its register. Use it for display only.
func FullSpec(v api.EntryValue) (*workload.Spec, error) {
	head, err := workload.Decode(v.Value)
	if err != nil {
		return nil, err
	}
	return workload.Join(head, v.Launch)
}

// SpecsIn returns the readable values of a workload.
func SpecsIn(stored *Stored) (specs []*workload.Spec) {
	for _, v := range LiveValues(stored) {
		if spec, err := workload.Decode(v.Value); err == nil {
			specs = append(specs, spec)
		}
	}
	return specs
}
