package workload

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// Diff returns one line per change from old to new, in Format order: "replicas 3 -> 5" for a changed value, "+ port
// 443:8443" or "- port 443:8443" for an added or removed one. Of a variable, a command or a health check, it says only
// that it changes, as in "env PASSWORD changes". Either spec may be nil.
func Diff(old, new *Spec) []string {
	var before, after []line
	if old != nil {
		before = old.lines()
	}
	if new != nil {
		after = new.lines()
	}

	var changes []string
	for _, l := range before {
		if slices.Contains(after, l) {
			continue
		}

		switch i := slices.IndexFunc(after, l.isSameSetting); {
		case i < 0:
			changes = append(changes, "- "+l.String())
		case l.key == "env_digest":
			changes = append(changes, "secrets, files or long settings changed")
		case l.text == after[i].text:
			changes = append(changes, l.String()+" changes")
		default:
			changes = append(changes, fmt.Sprintf("%v -> %s", l, after[i].text))
		}
	}

	for _, l := range after {
		if !slices.ContainsFunc(before, l.isSameSetting) {
			changes = append(changes, "+ "+l.String())
		}
	}

	bothExist := old != nil && new != nil
	if bothExist && old.Recreation != new.Recreation {
		changes = append(changes, "new containers")
	}
	if len(changes) == 0 && bothExist && old.Digest() != new.withMarks(old.Marks).Digest() {
		changes = append(changes, "order of ports, vips, volumes or constraints")
	}

	return changes
}

// Settings returns the statements of a spec as a message may show them.
func Settings(s *Spec) (settings []string) {
	for _, l := range s.lines() {
		settings = append(settings, l.String())
	}
	return settings
}

// isSameSetting reports whether two lines of different specs set the same thing, such as the image or one variable.
func (l line) isSameSetting(other line) bool {
	return l.key == other.key && (l.text == other.text || !keys[l.key].repeats)
}

// Summary describes a spec in one line, such as "replicas=5, image=nginx:1.25". It omits most settings.
func Summary(s *Spec) string {
	parts := []string{
		fmt.Sprintf("replicas=%d", s.Replicas),
		fmt.Sprintf("%s=%s", runtimeKey(s.Runtime), s.Image),
	}
	if s.ImageDigest != [32]byte{} {
		parts = append(parts, "sha256="+hex.EncodeToString(s.ImageDigest[:6]))
	}
	if s.CPUMillicores != 0 {
		parts = append(parts, "cpu="+formatCPU(s.CPUMillicores))
	}

	if s.MemoryMiB != 0 {
		parts = append(parts, "mem="+formatUnits(s.MemoryMiB, memoryUnits))
	}

	return strings.Join(parts, ", ")
}

// differenceMax is the maximum number of bytes that Summaries appends to a summary.
const differenceMax = 240

// Summaries returns the Summary of each version, followed by the statements that distinguish it, such as "replicas=1,
// process=/b, env MODE". Long results are truncated, and a nil version yields "".
func Summaries(versions []*Spec) []string {
	all := make([][]line, len(versions))
	for i, s := range versions {
		if s != nil {
			all[i] = s.lines()
		}
	}

	texts := make([]string, len(versions))
	for i, s := range versions {
		if s == nil {
			continue
		}

		var own []string
		for _, l := range all[i] {
			missing := func(other []line) bool { return other != nil && !slices.Contains(other, l) }
			if !inSummary(l.key) && slices.ContainsFunc(all, missing) {
				own = append(own, l.String())
			}
		}

		texts[i] = Summary(s)
		if more := strings.Join(own, ", "); len(more) > differenceMax {
			texts[i] += ", " + strings.ToValidUTF8(more[:differenceMax], "") + "..."
		} else if more != "" {
			texts[i] += ", " + more
		}
	}

	return texts
}

// inSummary reports whether Summary shows a statement.
func inSummary(key string) bool {
	switch key {
	case "replicas", "image", "module", "process", "sha256", "cpu", "mem":
		return true
	}
	return false
}
