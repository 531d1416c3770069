package backup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"colloid.net/internal/ratelog"
)

const (
	// shortTimeout limits the commands of restic that transfer no volume.
	shortTimeout = 2 * time.Minute
	// stallTimeout limits how long a transfer may stand still for another reason than restic; see idleTimeout.
	stallTimeout = 10 * time.Minute
	// maintenanceTimeout limits a check or a prune.
	maintenanceTimeout = 12 * time.Hour
	// interruptTimeout is how long restic has to remove its lock after an interrupt.
	interruptTimeout = 10 * time.Second
	// forgetBatch keeps a command line short enough.
	forgetBatch = 5000
	// repackMax is the most data that one prune rewrites. No host can make a backup meanwhile.
	repackMax = "512M"
)

// Failures of restic that the unit handles.
var (
	errNoRepository = errors.New("there is no repository at the destination")
	errDamaged      = errors.New("the repository contains errors")
	errLocked       = errors.New("another restic process has locked the repository")
)

// storage is the part of a repository that the pieces of a chain need.
type storage interface {
	list(ctx context.Context) (catalog, error)
	save(ctx context.Context, cluster, file string, tags []string, produce func(context.Context, io.Writer) error) (uint64, error)
	dump(ctx context.Context, snapshotID, file string, to io.Writer) error
}

// repository runs restic, version 0.12 or later, on the destination of a policy.
type repository struct {
	policy    Policy      // only its destination and its credentials are current
	directory string      // the unit's state directory
	saved     byteCounter // bytes passed to restic by all backups
}

// byteCounter counts the bytes that are written to it.
type byteCounter struct{ atomic.Uint64 }

func (c *byteCounter) Write(p []byte) (int, error) {
	c.Add(uint64(len(p)))
	return len(p), nil
}

// findProgram also searches the usual directories, because a service may have no PATH.
func findProgram(name, debianPackage string) (string, error) {
	for _, candidate := range []string{name, "/usr/local/bin/" + name, "/usr/bin/" + name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("%s is not installed: install the package %s", name, debianPackage)
}

// sftpOption returns the option that makes restic use only the policy's keys, and never ask a question. ssh writes its
// messages to the file log, which is relative to the state directory.
func (r *repository) sftpOption(log string) (string, error) {
	ssh, err := findProgram("ssh", "openssh-client")
	if err != nil {
		return "", err
	}

	// ssh runs in the state directory, and gets the relative name, so that no path needs quoting.
	const knownHosts = "known_hosts"
	line := []byte("destination " + r.policy.SSHHostKey + "\n")
	if old, _ := os.ReadFile(filepath.Join(r.directory, knownHosts)); !bytes.Equal(old, line) {
		if err := os.WriteFile(filepath.Join(r.directory, knownHosts), line, 0o600); err != nil {
			return "", err
		}
	}

	// ssh exits if it cannot open its log, but a restore must work on a disk that is full or read-only.
	if err := os.WriteFile(filepath.Join(r.directory, log), nil, 0o600); err != nil {
		ratelog.Warn("cannot create the log of ssh, so its errors may lack their cause", "error", err)
	} else {
		ssh += " -E " + log
	}

	user, host, port := r.policy.sshTarget()
	return fmt.Sprintf("--option=sftp.command=%s -F none -i %s -o IdentitiesOnly=yes -o BatchMode=yes -o HostKeyAlias=destination "+
		"-o StrictHostKeyChecking=yes -o UserKnownHostsFile=%s -o GlobalKnownHostsFile=none -o ConnectTimeout=30 "+
		"-o ServerAliveInterval=30 -l %s -p %s %s -s sftp", ssh, r.policy.SSHKey, knownHosts, user, port, host), nil
}

// run runs restic and waits for it. input and output may be nil.
func (r *repository) run(ctx context.Context, input *os.File, output io.Writer, arguments ...string) (err error) {
	program, err := findProgram("restic", "restic")
	if err != nil {
		return err
	}

	isDump := arguments[0] == "dump"

	// Reading a backup needs no temporary files. If restic does need one, it only reports a missing directory.
	unprepared := os.MkdirAll(r.temporaryDirectory(), 0o700)
	defer func() {
		if err != nil && unprepared != nil {
			err = fmt.Errorf("%w; %v", err, unprepared)
		}
	}()

	// restic relays the messages of ssh, but may exit before it has done so. A file keeps them.
	sshLog := filepath.Join(temporaryName, fmt.Sprintf("ssh-%016x", rand.Uint64()))
	if r.policy.isSFTP() {
		defer os.Remove(filepath.Join(r.directory, sshLog))
		option, err := r.sftpOption(sshLog)
		if err != nil {
			return err
		}
		arguments = append([]string{option}, arguments...)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	command := exec.CommandContext(ctx, program, arguments...)
	command.Dir = r.directory
	command.Env = []string{
		"RESTIC_REPOSITORY=" + r.policy.Destination, "RESTIC_PASSWORD=" + r.policy.Password.Reveal(),
		"AWS_ACCESS_KEY_ID=" + r.policy.S3KeyID, "AWS_SECRET_ACCESS_KEY=" + r.policy.S3Secret.Reveal(),
		"AWS_DEFAULT_REGION=" + r.policy.S3Region,
		"RESTIC_CACHE_DIR=" + filepath.Join(r.directory, "cache"), "TMPDIR=" + r.temporaryDirectory(), "HOME=" + r.directory,
	}

	messages := &tail{giveUp: cancel, needsAllData: isDump}
	if input != nil {
		command.Stdin = input
	}

	results := &busyWriter{Writer: output}
	if output != nil {
		command.Stdout = results
	}

	command.Stderr = messages
	command.Cancel = func() error { return command.Process.Signal(os.Interrupt) }
	command.WaitDelay = interruptTimeout

	// If restic outlived this process, it would take the end of its input for the end of the volume.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	err = command.Start()
	if err == nil {
		var watcher sync.WaitGroup
		watching, stop := context.WithCancel(ctx)
		isHeldUp := func() bool { return results.isBusy.Load() || awaitsInput(input) }
		watcher.Go(func() { watchActivity(watching, command.Process.Pid, isHeldUp, cancel) })

		err = command.Wait()
		stop()
		watcher.Wait()
	}

	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		if cause, ok := errors.AsType[cannotOpen](err); ok {
			return explain(err, cause.Error())
		}

		fromSSH, _ := os.ReadFile(filepath.Join(r.directory, sshLog)) // it exists only for SFTP
		_, _ = messages.Write(fromSSH)                                // a tail accepts everything
		return explain(err, string(messages.text))
	}

	return nil
}

// temporaryName is the subdirectory of the state directory that the unit empties when it starts.
const temporaryName = "tmp"

func (r *repository) temporaryDirectory() string { return filepath.Join(r.directory, temporaryName) }

// runWithin runs a command that has no input.
func (r *repository) runWithin(ctx context.Context, limit time.Duration, output io.Writer, arguments ...string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("restic %s did not finish within %v", arguments[0], limit))
	defer cancel()
	return r.run(ctx, nil, output, arguments...)
}

// tail keeps the end of a program's messages.
type tail struct {
	text   []byte
	giveUp context.CancelCauseFunc // called with a cannotOpen or errMissingData

	needsAllData bool // unlike a check, the command is of no use once a file is missing
}

// retriedOpen matches a failure to open the repository. Since version 0.18, restic repeats that for 15 minutes, even if the
// bucket does not exist.
var retriedOpen = regexp.MustCompile(`Stat\(<config/\w*>\) returned error, retrying after \S+ (.*)\n`)

// retriedLoad matches the loss of a file with data. Before version 0.17, restic asks for it again for a minute and a half.
var retriedLoad = regexp.MustCompile(`Load\(<data/\w+>.* returned error, retrying after .*(does not exist|no such file or directory)`)

var errMissingData = errors.New("a file of the repository is missing")

// openAttempts is how often restic may try to open the repository, or a file that is missing.
const openAttempts = 2

// cannotOpen is the cause of such a failure. It reads like the error of earlier versions.
type cannotOpen string

func (c cannotOpen) Error() string { return "unable to open config file: " + string(c) }

func (t *tail) Write(p []byte) (int, error) {
	const size = 8 << 10
	t.text = append(t.text, p...)
	t.text = slices.Delete(t.text, 0, max(0, len(t.text)-size))

	if failures := retriedOpen.FindAllSubmatch(t.text, -1); len(failures) >= openAttempts {
		t.giveUp(cannotOpen(failures[len(failures)-1][1]))
	}
	if t.needsAllData && len(retriedLoad.FindAll(t.text, -1)) >= openAttempts {
		t.giveUp(errMissingData)
	}

	return len(p), nil
}

var (
	// absent matches only a definite answer: restic suggests a missing repository after any error, such as a timeout.
	absent = regexp.MustCompile(`unable to open config file: .*(no such file or directory|(file|key|bucket) does not exist)`)
	full   = regexp.MustCompile(`(?i)no space left|quota|storage ?full`)
	// noise matches the lines that name no cause.
	noise = regexp.MustCompile(`^(Is there a repository|s3:|sftp:|/|\t|github\.com|main\.|runtime\.|golang\.org|.*signal interrupt received)`)
)

// Exit statuses of restic 0.17.1 and later. Earlier versions exit with 1 for each of these causes.
const (
	exitNoRepository  = 10
	exitLocked        = 11
	exitWrongPassword = 12
)

var errWrongPassword = errors.New("wrong password: correct it with `colloid backups setup DESTINATION`")

// explain turns a failure of restic into one line. Only the causes that have no exit status of their own, in some or in all
// supported versions, are recognized by their messages.
func explain(err error, messages string) error {
	exit, hasExited := errors.AsType[*exec.ExitError](err)
	if hasExited {
		switch exit.ExitCode() {
		case exitNoRepository:
			return errNoRepository
		case exitLocked:
			return errLocked
		case exitWrongPassword:
			return errWrongPassword
		}
	}

	messages = withoutJSON(messages)
	var lines []string
	for line := range strings.Lines(messages) {
		if strings.TrimSpace(line) != "" && !noise.MatchString(line) {
			lines = append(lines, strings.TrimPrefix(strings.TrimSpace(line), "Fatal: "))
		}
	}

	const linesShown = 2
	detail := strings.Join(lines[max(0, len(lines)-linesShown):], "; ")
	switch {
	case absent.MatchString(messages):
		return errNoRepository
	case strings.Contains(messages, "repository is already locked"):
		return errLocked
	case strings.Contains(messages, "repository contains errors"), strings.Contains(messages, "LoadIndex returned errors"):
		return fmt.Errorf("%w: %.300s", errDamaged, strings.Join(lines[:min(1, len(lines))], ""))
	case strings.Contains(messages, "wrong password"):
		return errWrongPassword
	case strings.Contains(messages, "unsupported repository version"):
		return errors.New("this host's restic is older than the one that created the repository: " +
			"put version 0.14 or later in /usr/local/bin")
	case strings.Contains(messages, "Host key verification failed"):
		return errors.New("the SFTP server has another host key: if the change is expected, " +
			"run `colloid cluster policy add backup 'ssh_host_key ...' --replace`")
	case full.MatchString(messages):
		return fmt.Errorf("the destination or this host's disk is full: %.300s", detail)
	case strings.Contains(messages, "read-only file system"):
		return fmt.Errorf("the destination is read-only: add it to BindPaths= with `systemctl edit colloid-backup`: %.300s", detail)
	case detail == "", errors.As(err, new(cannotOpen)):
		return fmt.Errorf("restic: %w", err)
	}

	if hasExited && exit.Exited() {
		return fmt.Errorf("restic: %.400s", detail)
	}

	return fmt.Errorf("restic: %w: %.400s", err, detail)
}

// withoutJSON unwraps the errors that restic 0.18 prints as JSON objects.
func withoutJSON(messages string) string {
	var text strings.Builder
	for line := range strings.Lines(messages) {
		var object struct{ Message string }
		if json.Unmarshal([]byte(line), &object) == nil && object.Message != "" {
			line = object.Message + "\n"
		}
		text.WriteString(line)
	}

	return text.String()
}

// list reads the catalog. Like dump, it takes no lock, so that it works on a destination that is full or read-only.
func (r *repository) list(ctx context.Context) (catalog, error) {
	var listing bytes.Buffer
	if err := r.runWithin(ctx, shortTimeout, &listing, "snapshots", "--json", "--no-lock"); err != nil {
		return nil, err
	}
	return parseCatalog(listing.Bytes())
}

// create makes a new repository. restic refuses to replace one.
func (r *repository) create(ctx context.Context) error {
	// A missing directory is probably on a disk that is not mounted.
	if _, err := os.Stat(r.policy.Destination); filepath.IsAbs(r.policy.Destination) && err != nil {
		return fmt.Errorf("%w: create the directory, and give it to the user colloid-backup. "+
			"Under systemd, it must be in /var/backups/colloid, and you must then run `systemctl restart colloid-backup`", err)
	}
	return r.runWithin(ctx, shortTimeout, nil, "init")
}

// unlock removes the locks of processes that have died. It leaves those of running ones.
func (r *repository) unlock(ctx context.Context) error {
	return r.runWithin(ctx, shortTimeout, nil, "unlock")
}

// sourceError is a failure to read the data, as opposed to a failure of the destination.
type sourceError struct{ error }

func (e sourceError) Unwrap() error { return e.error }

// save stores what produce writes as a snapshot with one file, and returns its size. If produce fails, there is no
// snapshot, and the error is a sourceError.
func (r *repository) save(ctx context.Context, cluster, file string, tags []string, produce func(context.Context, io.Writer) error) (uint64, error) {
	input, feed, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer feed.Close()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	arguments := []string{"backup", "--quiet", "--force", "--stdin", "--stdin-filename=" + file, "--host=" + hostPrefix + cluster}
	for _, tag := range tags {
		arguments = append(arguments, "--tag="+tag)
	}

	finished := make(chan error, 1)
	go func() {
		finished <- r.run(ctx, input, nil, arguments...)
		cancel(errResticExited)
		input.Close()
	}()

	w := watchProgress(io.MultiWriter(feed, &r.saved), cancel)
	defer w.timer.Stop()

	if err := produce(ctx, w); err != nil {
		// The pipe stays open until restic has exited, because it would commit what it has at the end of its input.
		isConsequence := ctx.Err() != nil
		cancel(err)
		resticErr := <-finished
		if !isConsequence {
			return 0, sourceError{err}
		}
		return 0, cmp.Or(resticErr, errResticExited)
	}

	feed.Close()
	return w.bytes, <-finished
}

var errResticExited = errors.New("restic exited before it had read all data")

// progressWriter cancels a transfer that makes no progress.
type progressWriter struct {
	to    io.Writer
	timer *time.Timer
	bytes uint64
}

func watchProgress(to io.Writer, cancel context.CancelCauseFunc) *progressWriter {
	stalled := func() { cancel(fmt.Errorf("no progress for %v", stallTimeout)) }
	return &progressWriter{to: to, timer: time.AfterFunc(stallTimeout, stalled)}
}

func (w *progressWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.bytes += uint64(n)
	w.timer.Reset(stallTimeout)
	return n, err
}

// dump writes a file of a snapshot. restic verifies the data as it reads it.
func (r *repository) dump(ctx context.Context, snapshotID, file string, to io.Writer) error {
	return r.run(ctx, nil, to, "dump", "--quiet", "--no-lock", "--", snapshotID, "/"+file)
}

// check verifies the structure of the repository.
func (r *repository) check(ctx context.Context, flags ...string) error {
	return r.runWithin(ctx, maintenanceTimeout, nil, append([]string{"check", "--quiet"}, flags...)...)
}

// forget removes snapshots, but not their data.
func (r *repository) forget(ctx context.Context, ids []string) error {
	for batch := range slices.Chunk(ids, forgetBatch) {
		if err := r.runWithin(ctx, maintenanceTimeout, nil, append([]string{"forget", "--quiet", "--"}, batch...)...); err != nil {
			return err
		}
	}
	return nil
}

// prune removes data that no snapshot uses. It reports whether it has rewritten packs, so that another run may have more to do.
func (r *repository) prune(ctx context.Context) (mayHaveMore bool, err error) {
	before, err := r.listPacks(ctx)
	if err != nil {
		return false, err
	}
	if err := r.runWithin(ctx, maintenanceTimeout, nil, "prune", "--quiet", "--max-repack-size", repackMax); err != nil {
		return false, err
	}

	after, err := r.listPacks(ctx)
	isNew := func(id string) bool {
		_, isOld := slices.BinarySearch(before, id)
		return !isOld
	}
	return slices.ContainsFunc(after, isNew), err
}

// listPacks returns the sorted IDs of the files that hold the repository's data.
func (r *repository) listPacks(ctx context.Context) ([]string, error) {
	var ids strings.Builder
	err := r.runWithin(ctx, stallTimeout, &ids, "list", "packs", "--quiet", "--no-lock")
	return slices.Sorted(strings.FieldsSeq(ids.String())), err
}
