package releases

import (
	"slices"
	"strings"

	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
	"colloid.net/meshd/store/schema"
)

// refusalsMax bounds the names that follow a release's header.
const refusalsMax = 8

// validRefusals returns those of some untrusted names that may be stored and shown.
func validRefusals(names []string) []string {
	names = slices.DeleteFunc(names, func(name string) bool { return !workload.ValidName(name) })
	return names[:min(len(names), refusalsMax)]
}

// raiseRefusals warns of each project that runs its old release because `up` has refused the new one. The script that ran `up`
// may have nobody who reads its output.
func (c *Controller) raiseRefusals(status *api.Status) {
	// Hardly any project has a refusal, so an idle cell sorts and allocates nothing here.
	var projects []string
	for project, releases := range c.projects {
		if len(releases[0].refused) > 0 {
			projects = append(projects, project)
		}
	}
	slices.Sort(projects)

	for _, project := range projects {
		newest := c.projects[project][0]
		at := slices.IndexFunc(status.Workloads, func(w api.WorkloadStatus) bool { return w.Project == project })
		if at < 0 {
			continue
		}

		if newest.refused[0] == api.RefusedImage {
			raiseKeptOut(status, newest.refused[1:])
			continue
		}

		text := project + ": `colloid up` has refused the new version (" + strings.Join(newest.refused, ", ") + "), and has started the previous release"
		hint := "Repeat `colloid up` in the project's directory, and follow its advice. The next deploy that succeeds clears this alarm."
		status.Raise(api.AlarmReleaseRefused.Warning(text, hint).ForWorkload(status.Workloads[at].Key))
	}
}

// raiseKeptOut warns of each named workload that keeps its image in place of one that has failed.
func raiseKeptOut(status *api.Status, names []string) {
	for _, w := range status.Workloads {
		name := schema.WorkloadName(w.Key)
		if !slices.Contains(names, name) {
			continue
		}

		text := name + " keeps its image, because the newer one was rolled back or has failed a rehearsal"
		hint := "A fixed image is deployed as usual, and clears this alarm. To take the failed image anyway, add --accept " +
			api.RefusedImage + "=" + name + " to `colloid up`."
		status.Raise(api.AlarmImageKeptOut.Warning(text, hint).ForWorkload(w.Key).Everywhere())
	}
}
