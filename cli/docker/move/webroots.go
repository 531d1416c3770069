package move

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/internal/safepath"
	"colloid.net/internal/workload"
)

// An ACME server asks for a challenge as soon as certbot has written it, which is before any copy could have it. So a webroot must be
// live, or each renewal fails.

// certbotDirectory has the configuration of a certbot that runs on the host.
const certbotDirectory = "/etc/letsencrypt"

// MakeWebrootsLive turns the webroots of a project that is about to move into volumes, and returns all webroots for
// [Request.Webroots]. Call it before the project is converted.
func MakeWebrootsLive(ctx context.Context, a *client.App, project *compose.Project) []compose.Webroot {
	// A certbot in a container has its configuration in a directory that the web server mounts too, and names the container's paths.
	onHost := namedWebroots(ctx, a, certbotDirectory)
	var inContainers []string
	for _, source := range project.BindSources() {
		inContainers = append(inContainers, namedWebroots(ctx, a, source)...)
	}

	all := project.Webroots(func(source, target string) bool {
		return servesAny(resolve(source), onHost) || slices.Contains(inContainers, filepath.Clean(target))
	})

	var sources []string
	for _, w := range all {
		// A script's bare kind is about other paths, unless the move would ask about this one.
		isKept := a.Accepted.Names(accept.StaleDirectory, resolve(w.Source)) || (w.HasContent && a.Accepted.Has(accept.StaleDirectory))
		if w.Obstacle == "" && !isKept {
			sources = append(sources, w.Source)
		}
	}

	project.MakeLive(sources)
	return all
}

// servesAny reports whether a directory has the challenges of one of some webroots.
func servesAny(directory string, webroots []string) bool {
	return slices.ContainsFunc(webroots, func(webroot string) bool {
		return workload.IsWithin(resolve(filepath.Join(webroot, ".well-known/acme-challenge")), directory)
	})
}

// namedWebroots returns the webroots in the renewal files of a directory that may be certbot's.
func namedWebroots(ctx context.Context, a *client.App, directory string) (paths []string) {
	renewal := filepath.Join(directory, "renewal")
	entries, err := os.ReadDir(renewal)
	if errors.Is(err, fs.ErrPermission) && directory == certbotDirectory {
		text, _ := a.AsRoot().Output(ctx, "sh", "-c", "cat "+certbotDirectory+"/renewal/*.conf") // the move refuses an account without root
		return webrootsIn(string(text))
	}

	for _, entry := range entries {
		if filepath.Ext(entry.Name()) == ".conf" {
			text, _ := safepath.ReadRegular(filepath.Join(renewal, entry.Name()), 1<<20) // certbot could not read it either
			paths = append(paths, webrootsIn(string(text))...)
		}
	}
	return paths
}

// webrootsIn returns the paths in the setting webroot_path and in the section webroot_map of renewal files.
func webrootsIn(text string) (paths []string) {
	isInMap := false
	for line := range strings.Lines(text) {
		name, list, _ := strings.Cut(line, "=")
		name = strings.TrimSpace(name)
		if strings.HasPrefix(name, "[") || name == "version" { // the latter begins a file
			isInMap = name == "[[webroot_map]]"
		}
		if !isInMap && name != "webroot_path" {
			continue
		}

		for path := range strings.SplitSeq(list, ",") {
			if path := strings.Trim(path, " \t\r\n\"'"); strings.HasPrefix(path, "/") {
				paths = with(paths, filepath.Clean(path))
			}
		}
	}
	return paths
}

// checkWebroots refuses the webroots that cannot be live, and asks about those with other content.
func (m *Move) checkWebroots(context.Context, *client.Session, *proposal) (refusals []accept.Refusal, _ error) {
	for _, w := range m.Webroots {
		r := accept.Refusal{Kind: accept.StaleDirectory, Object: resolve(w.Source)}
		r.Cause = w.Name + " is a webroot, whose copy would get certbot's challenges too late"

		const price = "A live directory can be neither replaced as a whole nor deployed from another machine."
		switch {
		case m.app.Accepted.Lifts(r.Kind, r.Object) && (w.HasContent || w.Obstacle != ""):
			m.survey.warn("certbot's renewals through %s, which stays a copy", w.Name)
			continue
		case w.Obstacle != "":
			r.Remedy = "It cannot be live, because " + w.Obstacle + ".\nGive certbot a webroot of its own, such as ./certbot, and mount only that."
		case w.HasContent && !m.Attaches:
			r.Remedy = "To make it live, add --attach. " + price
			r.Step = &accept.Step{Question: price + "\nMake " + w.Name + " live, with its other files?"}
		default:
			continue
		}
		refusals = append(refusals, r)
	}
	return refusals, nil
}
