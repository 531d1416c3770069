package provision

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"colloid.net/cli/client/paths"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
)

// Steps of a trial of a backup destination.
const (
	trialOpen   = "open"
	trialCreate = "create"
)

// trialOutdated is what backupTrialScript prints if the host's backup unit knows no trials.
const trialOutdated api.BackupTrial = "outdated"

// backupTrialScript runs the step $1 of a trial as the backup unit's user, with the policy on standard input. $2 is the
// destination. A directory that is missing or empty counts as an empty destination, and is given to that user for the creation.
const backupTrialScript = `
program=${` + paths.EnvironmentLibexec + `:-$(dirname "$(readlink -f "$(command -v colloid)")")}/backup
[ -x "$program" ] || program=` + paths.SystemLibexec + `/backup
user=$(id -un) as=
if [ "$user" = root ] && [ -e /usr/lib/systemd/system/colloid-backup.service ]; then
	user=colloid-backup as="setpriv --reuid colloid-backup --regid colloid-backup --init-groups"
fi
case $2 in /*)
	if [ -z "$(ls -A "$2" 2>/dev/null | grep -vx lost+found)" ]; then
		[ "$1" = create ] || { echo empty; exit; }
		owner=$(stat -Lc %u "$2" 2>/dev/null) || { mkdir -p "${2%/*}/"; mkdir -m 700 "$2"; }
		trap 'if [ -n "$owner" ]; then chown "$owner" "$2"; else rmdir "$2"; fi' EXIT
		chown "$user" "$2"
	fi
esac
cd /
status=0
env -u TMPDIR $as "$program" try-destination "$1" || status=$?
[ $status != 78 ] || { echo outdated; exit; } # the status for an unknown argument
[ $status != 0 ] || trap - EXIT
exit $status
`

// try runs one step of a trial on the host of a policy. The secrets stay out of the command line.
func (b *backupSetup) try(ctx context.Context, host *file, step string) (api.BackupTrial, error) {
	policy := &file{name: host.name}
	for _, s := range b.statements() {
		policy.add(s)
	}

	m := host.machine
	report, err := m.run(ctx, strings.NewReader(policy.text), backupTrialScript, step, b.destination)
	if err != nil {
		return "", settingsUnchanged(fmt.Sprintf("%s: test the destination: %s\n  %s", m.destination, policy.hideSecrets(err.Error()), b.remedy()))
	}

	found := api.BackupTrial(strings.TrimSpace(report))
	if found == trialOutdated {
		return "", settingsUnchanged(fmt.Sprintf("%s runs a version of Colloid that cannot test a destination\n"+
			"  Run `colloid cells upgrade` first.", m.destination))
	}
	return found, nil
}

// remedy lists the usual causes of a failed trial.
func (b *backupSetup) remedy() string {
	switch {
	case b.isBucket() && b.settings["s3_key"] == nil:
		return "Check the address. If the hosts have no instance role, give the bucket's key: a script sets " + variableBackupKey + "."
	case b.isBucket():
		return "Check the address and the key. The key must be allowed to list, read, write and delete."
	case b.isSFTP():
		return "Check the address and both keys. The group colloid-backup must be able to read the private key."
	}
	return "Choose an empty directory, or give this one to the user colloid-backup. That user must be able to enter its parents."
}

// tryPassword has every host open the destination, and returns their common answer.
func (b *backupSetup) tryPassword(ctx context.Context, password string) (api.BackupTrial, error) {
	b.settings["password"] = []string{password}

	result := api.BackupTrialOpened
	for i, host := range b.files {
		found, err := b.try(ctx, host, trialOpen)
		if err != nil {
			return "", err
		}
		if i > 0 && found != result {
			return "", b.errNotShared(host)
		}
		result = found
	}
	return result, nil
}

func (b *backupSetup) errNotShared(host *file) error {
	return settingsUnchanged(fmt.Sprintf("%s is another place on %s than on %s, so a restore might not find the backups\n"+
		"  Mount one network share at that path on all hosts, or use S3 or SFTP.",
		b.destination, host.machine.destination, b.files[0].machine.destination))
}

// provideRestic installs restic where it is missing. A dry run installs nothing, and then cannot test the destination.
func (b *backupSetup) provideRestic(ctx context.Context) (canTest bool, err error) {
	for _, host := range b.files {
		m := host.machine
		if isPackaged := m.wrapper == nil; !isPackaged || m.facts["restic"] != "" {
			continue
		}

		if b.dryRun {
			m.say("a test of the destination needs restic, which a dry run does not install")
			return false, nil
		}
		if err := m.installRestic(ctx); err != nil {
			return false, err
		}
	}
	return true, nil
}

var (
	// plainDirectory matches a clean path that needs no quotes in a unit file.
	plainDirectory = regexp.MustCompile(`^(/\.?[\w@+-][\w.@+-]*)+$`)
	// hiddenDirectory matches the paths that systemd keeps from the backup unit, or that are no place for backups.
	hiddenDirectory = regexp.MustCompile(`^/(home|root|run/user|usr|etc|proc|sys|dev|tmp|var/tmp|var/lib/colloid)(/|$)`)
)

// markScript puts a file into the directory $1, or else into its parent, and prints the file's path. A missing parent is
// probably on a disk that is not mounted.
const markScript = `
place=$1
[ -d "$place" ] || place=${1%/*}/
[ -d "$place" ] || [ "$place" != /var/backups/ ] || place=/var
[ -d "$place" ] || { echo "$place does not exist" >&2; exit 1; }
[ "$(stat -Lc %d "$place")" != "$(stat -Lc %d /var/lib/colloid 2>/dev/null)" ] || echo same_disk=yes
if [ "$2" != 1 ] && mark=$(mktemp -p "$place" .colloid-test.XXXXXX); then echo "mark=$mark"; fi
`

// checkDirectory refuses a directory that the backup units could not use, or that the hosts do not share.
func (b *backupSetup) checkDirectory(ctx context.Context) error {
	if !b.isDirectory() {
		return nil
	}

	first := b.files[0].machine
	directory := strings.TrimRight(b.destination, "/")
	isSandboxed := first.wrapper == nil
	if isSandboxed && (!plainDirectory.MatchString(directory) || hiddenDirectory.MatchString(directory)) {
		return exit.Errorf(exit.Usage, "the sandbox of the backup unit cannot be given the directory %q\n"+
			"  Use a path without spaces or special characters, below /mnt, /srv or /var/backups.", b.destination)
	}

	report, err := first.run(ctx, nil, markScript, directory, fmt.Sprint(len(b.files)))
	if err != nil {
		return settingsUnchanged(fmt.Sprintf("%s: %v\n  Mount the disk or the share first.", first.destination, err))
	}

	facts := parseFacts(report)
	if facts["same_disk"] != "" {
		b.explanations = append(b.explanations, "warning: "+b.destination+" is on the same disk as the volumes, and would be lost with them")
	}
	if facts["mark"] == "" {
		return nil
	}

	defer func() { _, _ = first.run(context.WithoutCancel(ctx), nil, `rm -f "$1"`, facts["mark"]) }() // the file is empty
	for _, host := range b.files[1:] {
		if _, err := host.machine.run(ctx, nil, `test -e "$1"`, facts["mark"]); err != nil {
			return b.errNotShared(host)
		}
	}
	return nil
}

// exposeScript puts the directory $1 into the sandbox of the backup unit, which sees a directory only if that existed at its start.
const exposeScript = `
[ "$(id -u)" = 0 ] && [ -e /usr/lib/systemd/system/colloid-backup.service ] || exit 0
case $1/ in /var/backups/colloid/*) ;; *)
	mkdir -p /etc/systemd/system/colloid-backup.service.d
	printf '[Unit]\nRequiresMountsFor=%s\n\n[Service]\nBindPaths=-%s\n' "$1" "$1" >/etc/systemd/system/colloid-backup.service.d/destination.conf
	systemctl daemon-reload
esac
systemctl try-restart colloid-backup
`

func (b *backupSetup) exposeDirectory(ctx context.Context) error {
	if !b.isDirectory() {
		return nil
	}

	for _, host := range b.files {
		if _, err := host.machine.run(ctx, nil, exposeScript, strings.TrimRight(b.destination, "/")); err != nil {
			return host.machine.failure("let the backup unit use the directory", err)
		}
	}
	return nil
}
