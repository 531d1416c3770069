package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/internal/version"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// hostFeatures lists what a host can have that the releases before some format would neither guard nor read.
var hostFeatures = []struct {
	format int
	test   string // a shell command that succeeds if the host has the feature
	text   string
}{
	{2, "test -e /etc/colloid-directories.json", "it cannot guard the live directories, which would be empty after a reboot" +
		output.Detail + "Stop each project, and run `colloid volumes detach` in its directory."},
	{2, `test "$(command -v docker)" -ef /usr/bin/colloid`, "it cannot stand in for the docker command" +
		output.Detail + "Run `colloid moved unlink` on the host."},
	{3, "ls /etc/colloid-*.json | grep -vx /etc/colloid-directories.json",
		"it does not read all of the files /etc/colloid-*.json, which list live directories and moved projects" +
			output.Detail + "Detach those directories with `colloid volumes detach`, and return those projects with `colloid moved rm`."},
}

// featuresScript prints the index of each of hostFeatures that the host has.
func featuresScript() string {
	var script strings.Builder
	for i, feature := range hostFeatures {
		fmt.Fprintf(&script, "if { %s; } >/dev/null 2>&1; then echo %d; fi\n", feature.test, i)
	}
	return script.String()
}

// checkFormat returns an error unless a release of a format can guard and read what a host has. features is the output of
// featuresScript. session is nil if the host's daemon is down, which must not prevent its repair.
func checkFormat(format int, features string, session *client.Session) error {
	var obstacles []string
	for i, feature := range hostFeatures {
		if feature.format > format && slices.Contains(strings.Fields(features), strconv.Itoa(i)) {
			obstacles = append(obstacles, feature.text)
		}
	}

	if session != nil {
		if err := checkSpecs(format, session); err != nil {
			obstacles = append(obstacles, err.Error())
		}
	}

	if len(obstacles) == 0 {
		return nil
	}
	return errors.New(strings.Join(obstacles, output.Detail+"Also, "))
}

// checkSpecs names the workloads that a release of a format would stop, because it cannot read them.
func checkSpecs(format int, session *client.Session) error {
	workloads, err := session.Workloads()
	if err != nil {
		return err
	}

	isUnreadable := func(v api.EntryValue) bool {
		return !workload.ReadableBy(format, v.Value) || !workload.ReadableBy(format, v.Launch)
	}

	var names []string
	for _, stored := range workloads {
		if err := session.Reveal(stored); err != nil {
			return err
		}
		if slices.ContainsFunc(stored.Entries, isUnreadable) {
			names = append(names, client.NameOf(stored.Key))
		}
	}

	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("it cannot read the settings of %s, and would stop those services\n"+
		"  Delete them with `colloid delete`, which keeps their volumes, and deploy them again with that version.", strings.Join(names, ", "))
}

// checkRelease refuses a release that cannot work with the other hosts, or cannot guard or read what the host has. The packages of
// formats 1 and 2 do not check the latter.
func (u *upgrade) checkRelease(ctx context.Context, h *plannedHost, installed string, session *client.Session) error {
	format, err := h.formatOf(ctx, h.release, installed)
	if err != nil {
		return err
	}

	if u.leavesVersionsMixed(h) {
		if err := h.checkStep(ctx, format); err != nil {
			return err
		}
	}
	if format >= version.Format {
		return nil
	}

	features, err := h.run(ctx, nil, featuresScript())
	if err != nil {
		return err
	}
	return u.checkEarlierFormat(h.release, installed, checkFormat(format, features, session))
}

// leavesVersionsMixed reports whether some other host will run another version once this host has its release.
func (u *upgrade) leavesVersionsMixed(h *plannedHost) bool {
	if h.status == nil {
		return u.hasSeveralHosts
	}

	return slices.ContainsFunc(members(h.status), func(cell api.CellInfo) bool {
		return cell.ID != h.status.Cell.ID && cell.Version != h.release.version
	})
}

// installedFormatScript prints the format of the installed package. Packages state it from the third format on, and the second
// has added `colloid moved`.
const installedFormatScript = `{ dpkg-query --control-show colloid preinst || rpm -q --scripts colloid; } 2>/dev/null | grep -x 'release_format=.*' ||
	if colloid moved ls --help >/dev/null 2>&1; then echo release_format=2; else echo release_format=1; fi`

// checkStep refuses a release that is more than one format away from the installed package, because only hosts of neighbouring
// formats can work in one cluster.
func (h *plannedHost) checkStep(ctx context.Context, format int) error {
	text, err := h.run(ctx, nil, installedFormatScript)
	if err != nil {
		return err
	}

	installed, isStated := statedFormat(text)
	if !isStated {
		return errors.New("the installed package does not show its format\n  Install that package again.")
	}
	if h.release.source.isFile() {
		format = version.Format // a single package states none, and usually comes with this CLI
	}

	next := installed + cmp.Compare(format, installed)
	if next == format {
		return nil
	}
	return fmt.Errorf("it has format %d, and version %s has format %d, so the hosts could not work together meanwhile\n"+
		"  First bring all hosts to format %d. The changelog names the commit of each format.", installed, h.release.version, format, next)
}

// checkEarlierFormat decides about a release that may have an earlier format than this CLI. obstacle is the result of checkFormat.
func (u *upgrade) checkEarlierFormat(r *release, installed string, obstacle error) error {
	isGuess := r.source.isFile()
	switch {
	case obstacle != nil && isGuess:
		return fmt.Errorf("a single package does not show whether version %s can guard and read what the host has\n"+
			"  Pass the directory of its release, which has %s, to --packages.", r.version, installerName)
	case obstacle != nil:
		return fmt.Errorf("version %s is too old: %w", r.version, obstacle)
	case !isGuess && installed == version.String() && !u.allowsOlder: // formats have an order even if the versions have none
		return downgradeRefusal(r, installed)
	}
	return nil
}

var formatPattern = regexp.MustCompile(`(?m)^release_format=([0-9]{1,4})$`)

// statedFormat returns the format that a package's script sets.
func statedFormat(script string) (format int, isStated bool) {
	match := formatPattern.FindStringSubmatch(script)
	if match == nil {
		return 0, false
	}

	format, _ = strconv.Atoi(match[1]) // the pattern admits only a small number
	return format, true
}

// formatOf returns the format of a release, which its installer states.
func (m *machine) formatOf(ctx context.Context, r *release, installed string) (int, error) {
	if r.source.isFile() { // it has no installer, so only its version can vouch for it
		if r.version == version.String() || isOlder(installed, r.version) {
			return version.Format, nil
		}
		return 1, nil
	}

	installer, err := m.readSource(ctx, r.source, installerName)
	if err != nil {
		return 0, fmt.Errorf("read the installer in %s: %w", r.source, err)
	}

	if format, isStated := statedFormat(installer); isStated {
		return format, nil
	}

	// The first two formats state none. Only the second has this comment.
	if strings.Contains(installer, "# fetch NAME [COPY]") {
		return 2, nil
	}
	return 1, nil
}

// CheckFormatCommand returns the hidden command that a package runs before it is unpacked. Only the installed version knows what
// an older one lacks, so all later versions must keep this command and its exit status.
func CheckFormatCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:    "check-format FORMAT",
		Hidden: true,
		Args:   cobra.ExactArgs(1),
		RunE: func(command *cobra.Command, arguments []string) error {
			format, err := strconv.Atoi(arguments[0])
			if err != nil || format < 1 {
				return exit.Errorf(exit.Usage, "%q is not the number of a format", arguments[0])
			}
			if format >= version.Format {
				return nil
			}

			features, err := exec.CommandContext(command.Context(), "sh", "-c", featuresScript()).Output()
			if err != nil {
				return exit.Wrap("inspect this host", err)
			}

			session, err := a.Dial()
			if err == nil {
				defer session.Close()
			}
			if err := checkFormat(format, string(features), session); err != nil {
				return exit.Errorf(exit.NeedsOperator, "the package is too old: %w", err)
			}
			return nil
		},
	}
}
