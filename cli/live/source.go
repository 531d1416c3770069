package live

import (
	"errors"
	"fmt"

	"colloid.net/cli/accept"
	"colloid.net/cli/client"
	"colloid.net/cli/compose"
	"colloid.net/cli/filetree"
	"colloid.net/cli/plan"
	"colloid.net/internal/cmdline"
	"colloid.net/internal/hostaccess"
	"colloid.net/internal/livedir"
	"colloid.net/internal/workload"
)

// Source says what a live directory means for a local path that would fill a volume.
type Source struct {
	// Refusal is nil if the path may be read. Otherwise the path must fill no volume, and Refusal is the error if one needs data.
	Refusal error
	IsOwn   bool // the path is the live directory of that very volume
}

// CheckSource returns an error if no deploy may go on with a fill. project is nil for a native file.
func CheckSource(a *client.App, project *compose.Project, fill workload.Fill) (Source, error) {
	list, err := Read(a)
	if err != nil {
		return Source{}, err
	}
	table, err := hostaccess.LocalMounts()
	if err != nil {
		return Source{}, err
	}

	path := filetree.ResolveNew(fill.Directory)
	listed, near := list.Overlapping(path), livedir.Near(table, path)
	own := list.WithVolume(fill.Volume)

	switch {
	case own != nil && own.Path == path && near != path:
		return Source{}, fmt.Errorf(movedFormat, path)

	case own != nil && own.Path == path:
		if project != nil {
			if err := checkUnneeded(table, project, *own); err != nil {
				return Source{}, fmt.Errorf("%s is live, and can be locked, but %w\n  Or run `colloid volumes detach`.", path, err)
			}
		}
		return Source{IsOwn: true, Refusal: fmt.Errorf("%s is the live directory of volume %s, which no longer exists\n"+
			"  Restore the project. Or, to start without that data, run `colloid volumes detach --no-data`.", path, fill.Volume)}, nil

	case listed != nil:
		return Source{Refusal: fmt.Errorf("%s cannot fill volume %s, because %s is the live directory of volume %s\n"+
			"  To copy a project, use --data-from. %s", path, fill.Volume, listed.Path, listed.Volume, sharingAdvice)}, nil

	case near != "":
		return Source{}, fmt.Errorf("%s is a live directory that has been moved\n"+
			"  Run `colloid volumes attach` here. If the move has changed the project's name, give both commands the old name with -p.", near)

	case own != nil && isMissing(own.Path):
		return Source{}, fmt.Errorf("the live directory %s no longer exists\n"+
			"  If the project has moved here, run `colloid volumes attach`.", own.Path)
	}
	return Source{}, nil
}

const movedFormat = "the live directory %s has been moved or replaced, so that path lacks the services' files\n" +
	"  Run `colloid volumes attach` here. To leave the path as it is, run `colloid volumes detach --no-data`."

// CheckPlaces refuses the paths of a plan that would not show their volumes, because of this host's live directories.
func CheckPlaces(s *client.Session, fills []*plan.Fill) (refusals []accept.Refusal, err error) {
	list, err := Read(s.App)
	if err != nil || len(list) == 0 {
		return nil, err
	}

	for _, fill := range fills {
		isShown := func(path string) bool { return IsAttached(s.App, path, fill.Source.Volume) }
		if message := misplacement(list, fill, isShown); message != "" {
			refusals = append(refusals, accept.Because(errors.New(message)).Until(accept.StaleDirectory, filetree.ResolveNew(fill.Source.Directory)))
		}
	}

	// Another cluster may have volumes with the same names.
	if len(refusals) == 0 || !IsHost(s) {
		return nil, nil
	}
	return refusals, nil
}

func misplacement(list livedir.List, fill *plan.Fill, isShown func(path string) bool) string {
	path, volume := filetree.ResolveNew(fill.Source.Directory), fill.Source.Volume
	own, other := list.WithVolume(volume), list.Overlapping(path)
	isNewAbsolutePath := fill.IsNew && fill.Source.IsOnHost // CheckSource has the rule for a local path

	switch {
	case own != nil && own.Path != path:
		return fmt.Sprintf("volume %s is live at %s, so %s would lack the services' files\n"+
			"  To use the new path, run `%s`, which keeps the data in the volume, and then `colloid volumes attach` here.",
			volume, own.Path, path, cmdline.Format("colloid volumes detach --no-data %s", own.Path))
	case own != nil && !isShown(path):
		return fmt.Sprintf(movedFormat, path)
	case own == nil && other != nil && isNewAbsolutePath:
		return fmt.Sprintf("%s would not have the files of volume %s, because %s is the live directory of volume %s\n  %s",
			path, volume, other.Path, other.Volume, sharingAdvice)
	}
	return ""
}
