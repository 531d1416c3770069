package link

import (
	"slices"

	"colloid.net/cli/compose"
	"colloid.net/cli/docker/movedlist"
	"colloid.net/internal/cmdline"
)

// removeVolumes refuses `docker volume rm` for a volume that has moved. The operator usually wants an empty volume, as for a new
// major version of a database.
func (r *router) removeVolumes(arguments []string) []step {
	for _, name := range arguments {
		project := r.list.WithVolume(name)
		if project == nil {
			continue
		}

		volume := compose.NativeName(name)
		if at := slices.IndexFunc(project.Sources, func(s movedlist.Source) bool { return s.DockerVolume == name }); at >= 0 {
			volume = project.Sources[at].Volume
		}

		remedies := "\n  To delete its current data, run `" + cmdline.Format("colloid delete -p %s --volumes --only %s", project.Name, volume) +
			"`. The next `docker compose up -d` then starts with an empty volume."
		for _, command := range deleteOldFiles(r.live, r.docker, []string{name}) {
			remedies += "\n  To delete only Docker's old copy, run `" + command + "`."
		}
		return refuse("volume %s of project %s has moved to Colloid%s", name, project.Name, remedies)
	}
	return r.unchanged()
}
