package client

import (
	"regexp"
	"slices"
	"strings"

	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"github.com/spf13/cobra"
)

// Suggest returns " (did you mean X?)" for the candidates that resemble typed, or "". A Compose service's name
// suggests its workload.
func Suggest(typed string, candidates []string) string {
	matcher := &cobra.Command{SuggestionsMinimumDistance: min(2, len(typed)-1)}
	for _, name := range candidates {
		candidate := &cobra.Command{Use: name, Run: func(*cobra.Command, []string) {}}
		if strings.HasSuffix(name, "-"+typed) {
			candidate.SuggestFor = []string{typed}
		}
		matcher.AddCommand(candidate)
	}

	// Swapped letters are the commonest typo, and leave the length as it is.
	names := matcher.SuggestionsFor(typed)
	lengthGap := func(name string) int { return max(len(name)-len(typed), len(typed)-len(name)) }
	slices.SortStableFunc(names, func(a, b string) int { return lengthGap(a) - lengthGap(b) })

	return DidYouMean(names)
}

// DidYouMean formats suggested names as a hint to append to an error.
func DidYouMean(names []string) string {
	names = slices.Compact(names)
	if len(names) == 0 {
		return ""
	}
	return " (did you mean " + strings.Join(names[:min(3, len(names))], " or ") + "?)"
}

// WorkloadKey is like FullKey, but accepts only existing workloads.
func (s *Session) WorkloadKey(name string) (string, error) {
	key, err := s.FullKey(name)
	if err != nil {
		return "", err
	}

	if !isWorkload(key) {
		return key, s.UnknownWorkload(name)
	}

	stored, err := s.Get(key)
	if err == nil && len(LiveValues(stored)) == 0 {
		err = s.UnknownWorkload(name)
	}

	return key, err
}

// UnknownWorkload returns the error for a name that matches no workload.
func (s *Session) UnknownWorkload(name string) error {
	names, _ := s.WorkloadKeys() // only for the suggestion
	for i, key := range names {
		if !strings.Contains(name, ".") {
			names[i] = NameOf(key)
		}
	}
	return exit.Errorf(exit.Failed, "workload %s not found%s\n  List the workloads with `colloid ps`.", name, Suggest(name, names))
}

var cellIDPattern = regexp.MustCompile(`\b[0-9a-f]{16}\b`)

// WithHostNames replaces the cell IDs in text with host names, where those are unambiguous.
func WithHostNames(status *api.Status, text string) string {
	return cellIDPattern.ReplaceAllStringFunc(text, func(id string) string {
		name := HostOf(status, id)
		namesake := func(c api.CellInfo) bool { return c.Hostname == name && c.ID != id && c.State != api.MemberGone }
		if name == output.ShortID(id) || slices.ContainsFunc(status.Cells, namesake) {
			return id
		}
		return name
	})
}

// CellName returns a short name that identifies a cell in any command: its host name, or else an ID prefix.
func CellName(status *api.Status, id string) string {
	if name := WithHostNames(status, id); name != id {
		return name
	}
	return output.ShortID(id)
}

// NameOf returns a workload's name without its kind, which is how all output calls it. Other keys are returned unchanged.
func NameOf(key string) string {
	kind, name, found := strings.Cut(key, ".")
	if !found || !slices.Contains(WorkloadKinds, workload.Kind(kind)) {
		return key
	}
	return name
}

// FindCell looks up a cell by ID, host name or ID prefix, in that order. If several cells have the name, it ignores
// departed ones.
func FindCell(cells []api.CellInfo, name string) (api.CellInfo, error) {
	for _, matches := range []func(api.CellInfo) bool{
		func(c api.CellInfo) bool { return strings.EqualFold(c.ID, name) },
		func(c api.CellInfo) bool { return c.Hostname == name && c.State != api.MemberGone },
		func(c api.CellInfo) bool { return c.Hostname == name },
		func(c api.CellInfo) bool { return strings.HasPrefix(c.ID, strings.ToLower(name)) },
	} {
		found := slices.DeleteFunc(slices.Clone(cells), func(c api.CellInfo) bool { return name == "" || !matches(c) })
		if len(found) == 1 {
			return found[0], nil
		} else if len(found) > 1 {
			return api.CellInfo{}, exit.Errorf(exit.Usage, "%q matches %d hosts\n  Use a longer ID prefix.", name, len(found))
		}
	}

	var hosts []string
	for _, c := range cells {
		hosts = append(hosts, c.Hostname)
	}

	return api.CellInfo{}, exit.Errorf(exit.Failed, "host %q not found%s\n"+
		"  List the hosts with `colloid cells`.", name, Suggest(name, hosts))
}

// FindWorkload returns the status of a workload, or nil.
func FindWorkload(status *api.Status, key string) *api.WorkloadStatus {
	if i := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Key == key }); i >= 0 {
		return &status.Workloads[i]
	}
	return nil
}
