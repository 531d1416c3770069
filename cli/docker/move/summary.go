package move

import (
	"fmt"
	"slices"
	"strings"

	"colloid.net/cli/docker/hostsetup"
	"colloid.net/cli/live"
	"colloid.net/cli/output"
	"colloid.net/cli/plan"
	"colloid.net/cli/volumes"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/workload"
)

// showSummary prints the part of the plan on which the operator's answer depends, so that it fits on one screen. outside has each
// member's lines about its files outside volumes.
func (set *Set) showSummary(p setProposal, outside map[*Move][]string) {
	var directories []live.Candidate
	for _, m := range set.members {
		directories = append(directories, m.directories...)
	}

	first := set.first()
	first.section("What moves:", set.summarizeData(p))
	first.section("Changes to this host:", set.summarizeHost(p, directories))
	first.section("What stops working:", set.summarizeLosses(p, directories, outside))
	set.app.Talk("For the whole plan, with remedies, answer no and add --dry-run.")
}

func (set *Set) summarizeData(p setProposal) []string {
	var copied, empty []string
	for _, m := range set.members {
		for _, st := range m.proposal.change.Steps {
			for _, v := range st.Spec.Volumes {
				if from, exists := m.survey.sources[v.Name]; exists && !from.isMissing {
					copied = with(copied, v.Name)
				} else if v.MountPath != workload.LeasePath {
					empty = with(empty, v.Name)
				}
			}
		}
	}

	line := output.Counted(len(p.change.Steps), "service") + " with the present images"
	if len(copied) > 0 {
		line += fmt.Sprintf(", and %s with %s, of which Docker keeps its copy", output.Counted(len(copied), "volume"), volumes.Size(p.space.Bytes))
	}

	return slices.Concat([]string{line},
		listing("these volumes START EMPTY, because Docker has no data for them: ", empty),
		listing("these stopped containers run again: ", set.stoppedNames()))
}

// listing returns one line with some items, or nothing if there are none.
func listing(start string, items []string) []string {
	if len(items) == 0 {
		return nil
	}
	return []string{start + strings.Join(items, ", ")}
}

func (set *Set) summarizeHost(p setProposal, directories []live.Candidate) []string {
	lines := listing("add to runnerd's policy: ", p.policy)
	if slices.ContainsFunc(set.members, func(m *Move) bool { return m.proposal.needsEdge }) {
		lines = append(lines, describeEdge)
	}
	if first := set.first(); first.proposal.links {
		lines = append(lines, "link docker to Colloid")
	}
	lines = append(lines, hostsetup.SummarizeKeys(set.app)...)

	var paths, dockerVolumes []string
	for _, c := range directories {
		if c.Obstacle == nil && c.IsReadOnly() {
			dockerVolumes = append(dockerVolumes, c.DockerVolume)
		} else if c.Obstacle == nil {
			paths = append(paths, c.Path)
		}
	}

	return slices.Concat(lines,
		listing("mount the volumes on their directories, and set the present ones aside: ", paths),
		listing("show the current data, read-only, in Docker's volumes: ", dockerVolumes),
		[]string{"save each of Docker's containers in an image, and replace it with a placeholder"})
}

func (set *Set) summarizeLosses(p setProposal, directories []live.Candidate, outside map[*Move][]string) (lines []string) {
	_, shared := live.Describe(directories)
	own := merge(set, (*Move).describeOwnLosses, func(line, prefix string) string { return prefix + line })
	for _, line := range slices.Concat(set.describeOutage(p), shared, own) {
		loss, _ := cmdline.SplitRemedy(line)
		lines = with(lines, loss)
	}

	const containersMax = 3
	keepers := set.lines(func(m *Move, _ proposal) []string { return outside[m] })
	if more := len(keepers) - containersMax; more > 1 {
		keepers = append(keepers[:containersMax], fmt.Sprintf("the files of %d more containers", more))
	}
	for _, files := range keepers {
		lines = append(lines, "outside volumes, so NOT moved, but saved in an image: "+files)
	}

	for _, f := range p.change.Findings {
		if f.Level == plan.LevelAsk || f.IsOverridden {
			lines = append(lines, f.Text)
		}
	}
	return lines
}
