package shim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	goruntime "runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/safepath"
	"colloid.net/runnerd/procfs"
	"colloid.net/runnerd/record"
	"colloid.net/runnerd/sandbox"
)

// An external OCI runtime is driven through its create, start and delete commands.
//
// Secrets must not reach the disk. The bundle is on a tmpfs in a temporary mount namespace. The runtime's state
// directory is also a tmpfs, accessible only to root, because some runtimes copy config.json there.
const (
	dirState = "runtime"
	// fileProcess is the file in the instance's directory with the OCI process template for exec. It holds no
	// environment.
	fileProcess = "process.json"
	// externalTimeout limits each invocation of the runtime.
	externalTimeout = 15 * time.Second
	// bundleSize and stateSize are tmpfs size options.
	bundleSize = "16m"
	stateSize  = "4m"
)

func external(ctx context.Context, runtime, directory string, arguments ...string) *exec.Cmd {
	all := append([]string{"--root", filepath.Join(directory, dirState)}, arguments...)
	command := exec.CommandContext(ctx, runtime, all...)
	command.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/"}
	command.Dir = directory
	return command
}

// startExternal creates the container, records its PID and starts it.
func (s *shim) startExternal() error {
	place, err := placeForRoot()
	if err != nil {
		return err
	}

	DeleteExternal(s.config.Runtime, s.config.Directory, s.config.Name) // clean up an interrupted run
	state := s.path(dirState)
	if err := os.Mkdir(state, 0o700); err != nil {
		return err
	}

	const flags = unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	if err := unix.Mount("tmpfs", state, "tmpfs", flags, "mode=0700,size="+stateSize); err != nil {
		return fmt.Errorf("mount a tmpfs for the runtime's state: %w", err)
	}

	pidFile := s.path("runtime.pid")
	_ = os.Remove(pidFile)
	err = besideHost(s.config.Sandbox.Rootfs, place, func() error {
		if err := resetSignals(); err != nil {
			return err
		}

		bundle := filepath.Join(place, "bundle")
		if err := s.writeBundle(bundle, filepath.Join(place, "rootfs")); err != nil {
			return err
		}
		return s.callExternal("create", "--bundle", bundle, "--pid-file", pidFile, s.config.Name)
	})
	if err != nil {
		return err
	}

	text, err := os.ReadFile(pidFile)
	if err != nil {
		return err
	}

	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return fmt.Errorf("the runtime wrote the invalid PID %.20q", text)
	}
	s.workload, err = procfs.Find(pid)
	if err != nil {
		return fmt.Errorf("the container exited immediately: %w", err)
	}
	if err := s.config.Cgroup.Add(pid); err != nil {
		return err
	}

	if err := s.config.setOOMScore(strconv.Itoa(pid)); err != nil {
		return err
	}
	if err := record.Keep(s.path(FileRun), processRecord(s.workload)); err != nil {
		return err
	}

	s.config.Session = pid
	if err := sandbox.SetSysctls(s.config.Sandbox, pid); err != nil {
		return err
	}
	if err := s.attachVolume(); err != nil {
		return err
	}

	return s.callExternal("start", s.config.Name)
}

// writeBundle writes an OCI bundle. The container's UIDs can read its files, but not config.json.
func (s *shim) writeBundle(bundle, rootfs string) error {
	files := filepath.Join(bundle, "files")
	for _, path := range []string{bundle, files} {
		if err := os.Mkdir(path, 0o711); err != nil {
			return err
		}
		if err := os.Chmod(path, 0o711); err != nil { // regardless of the umask
			return err
		}
	}

	program := sandbox.Program{Arguments: s.config.Arguments, Environment: s.config.Environment}
	config, process, err := sandbox.Bundle(s.config.Sandbox, program, rootfs, files)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(bundle, "config.json"), config, 0o600); err != nil {
		return err
	}

	return safepath.WriteFile(s.path(fileProcess), process, 0o600)
}

// placeForRoot returns a world-searchable directory that is safe to mount over.
func placeForRoot() (string, error) {
	for _, path := range []string{"/mnt", "/media", "/srv", "/opt"} {
		if info, err := os.Stat(path); err == nil && info.IsDir() && info.Mode()&1 != 0 {
			return path, nil
		}
	}
	return "", errors.New("an external runtime needs a world-searchable /mnt directory")
}

// besideHost runs create in a temporary mount namespace with rootfs also mounted at place, because the container's IDs
// cannot access the image store.
func besideHost(rootfs, place string, create func() error) error {
	result := make(chan error)
	go func() {
		goruntime.LockOSThread() // never unlocked: the thread ends with the goroutine
		err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS)
		if err == nil {
			err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
		}
		if err == nil {
			err = unix.Mount("tmpfs", place, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=0711,size="+bundleSize)
		}
		if err == nil {
			err = unix.Mkdir(filepath.Join(place, "rootfs"), 0o711)
		}

		if err == nil && rootfs != "" {
			err = unix.Mount(rootfs, filepath.Join(place, "rootfs"), "", unix.MS_BIND, "")
		}

		if err != nil {
			err = fmt.Errorf("mount the root file system for the external runtime: %w", err)
		} else {
			err = create()
		}

		result <- err
	}()

	return <-result
}

// callExternal runs the runtime, which logs to its own file. The container inherits the standard files of create.
func (s *shim) callExternal(arguments ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), externalTimeout)
	defer cancel()

	log := s.path("runtime.log")
	_ = os.Remove(log)
	command := external(ctx, s.config.Runtime, s.config.Directory, append([]string{"--log", log}, arguments...)...)
	command.Stdout, command.Stderr = s.keep, s.keep
	if files := s.config.Standard; files != nil && arguments[0] == "create" { // the container inherits them
		command.Stdin, command.Stdout, command.Stderr = files[0], files[1], files[2]
	}
	if err := command.Run(); err != nil {
		text, _ := os.ReadFile(log)
		return fmt.Errorf("%s %s: %w: %s", s.config.Runtime, arguments[0], err, lastLine(text))
	}

	return nil
}

// lastLine returns the last line of the runtime's output.
func lastLine(text []byte) string {
	lines := bytes.Split(bytes.TrimSpace(text), []byte("\n"))
	line := lines[len(lines)-1]
	return string(line[:min(len(line), 400)])
}

// DeleteExternal kills an external runtime's container, if it exists, and removes its state.
func DeleteExternal(runtime, directory, name string) {
	state := filepath.Join(directory, dirState)
	if _, err := os.Stat(filepath.Join(state, name)); err == nil {
		ctx, cancel := context.WithTimeout(context.Background(), externalTimeout)
		defer cancel()
		_ = external(ctx, runtime, directory, "delete", "--force", name).Run()
	}
	_ = unix.Unmount(state, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW) // not mounted after a reboot
	_ = os.RemoveAll(state)
}

// runExternal implements Run for a container of an external runtime.
func runExternal(c *Config, said *bytes.Buffer, timeout time.Duration) (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	process, err := writeProcess(c)
	if err != nil {
		return UnknownCode, err
	}
	defer os.Remove(process)

	command := external(ctx, c.Runtime, c.Directory, "exec", "--process", process, c.Name)
	command.Stderr = &head{said}
	command.Stdout = command.Stderr
	var place string
	place, err = placeForRoot()
	if err == nil { // the runtime only needs this path as its working directory
		err = besideHost("", place, command.Run)
	}
	if ctx.Err() != nil {
		return UnknownCode, fmt.Errorf("took longer than %v: %w", timeout, os.ErrDeadlineExceeded)
	}

	var ended *exec.ExitError
	if errors.As(err, &ended) && ended.ExitCode() >= 0 {
		if text := said.Bytes(); bytes.Contains(text, []byte("exec failed")) {
			return UnknownCode, fmt.Errorf("%s exec: %s", c.Runtime, lastLine(text))
		}
		return ended.ExitCode(), nil
	}

	if err != nil {
		return UnknownCode, err
	}

	return 0, nil
}

// describeProcess replaces the arguments and environment in an OCI process description.
func describeProcess(text []byte, arguments, environment []string) ([]byte, error) {
	var process map[string]any
	if err := json.Unmarshal(text, &process); err != nil {
		return nil, fmt.Errorf("%s is damaged: %w", fileProcess, err)
	}
	if process == nil { // the JSON value was null
		return nil, fmt.Errorf("%s is corrupt: it has no process section", fileProcess)
	}

	process["args"], process["env"] = arguments, environment
	return json.Marshal(process)
}

// writeProcess writes the OCI process description for an exec to the runtime's state directory.
func writeProcess(c *Config) (path string, err error) {
	text, err := os.ReadFile(filepath.Join(c.Directory, fileProcess))
	if err != nil {
		return "", err
	}
	text, err = describeProcess(text, c.Arguments, c.Environment)
	if err != nil {
		return "", err
	}

	file, err := os.CreateTemp(filepath.Join(c.Directory, dirState), "exec-") // mode 0600
	if err != nil {
		return "", err
	}

	_, err = file.Write(text)
	return file.Name(), errors.Join(err, file.Close())
}

// head keeps the first 4 KiB written to it.
type head struct{ to *bytes.Buffer }

func (t *head) Write(text []byte) (int, error) {
	t.to.Write(text[:min(len(text), max(0, OutputMax-t.to.Len()))])
	return len(text), nil
}
