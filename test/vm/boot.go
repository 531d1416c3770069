package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// guest is the configuration of a QEMU VM.
type guest struct {
	kernel, initial, disk string
	result                string // output file of the second serial port
	counted               bool   // the guest's clock advances by instruction count
	log                   *log
}

// bootTimeout is how long a guest may take to reach its first suite. It usually needs ten seconds.
const bootTimeout = 2 * time.Minute

// errNoBoot means that the guest hung before it ran any test.
var errNoBoot = errors.New("the guest hung while booting")

// boot runs the guest and returns its exit code, or 1 after an unexpected skip.
func (g guest) boot(ctx context.Context, chosen []suite) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, *timeout)
	defer cancel()

	quiet := "quiet loglevel=1"
	if *verbose {
		quiet = "loglevel=6"
	}

	// The guest has one CPU. With a thread for each of several CPUs, QEMU 7.2 sometimes hangs when the kernel patches its
	// own code, as it does whenever a static key changes.
	cpuFlags := []string{"-accel", "tcg,thread=single", "-smp", "1"}
	if g.counted {
		// Each instruction takes one virtual nanosecond and idle time is skipped, so results do not depend on emulation
		// speed.
		cpuFlags = append(cpuFlags, "-icount", "shift=0,sleep=off")
	}

	command := exec.CommandContext(ctx, "qemu-system-x86_64", append(cpuFlags,
		"-M", "q35", "-cpu", "max", "-m", strconv.Itoa(*memory),
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-kernel", g.kernel, "-initrd", g.initial,
		// Without no_timer_check, the kernel considers its timer broken on a busy host. With softlockup_panic, a
		// stuck kernel prints its stack and ends the run.
		"-append", "console=ttyS0 "+quiet+" panic=1 softlockup_panic=1 mitigations=off nokaslr no_timer_check "+
			"sysctl.kernel.unprivileged_userns_clone=0",
		"-drive", "file="+g.disk+",format=raw,if=virtio,cache=unsafe",
		"-serial", "stdio", "-serial", "file:"+g.result)...)

	command.Stderr = os.Stderr
	console, err := command.StdoutPipe()
	if err != nil {
		return 0, err
	}
	if err := command.Start(); err != nil {
		return 0, fmt.Errorf("start QEMU: %w", err)
	}

	watchdog := time.AfterFunc(bootTimeout, func() { _ = command.Process.Kill() })
	defer watchdog.Stop()

	booted := false
	seen := report{chosen: chosen, log: g.log}
	lines := bufio.NewScanner(console)
	lines.Buffer(make([]byte, 0, 1<<16), 1<<20)

	for lines.Scan() {
		line := strings.TrimRight(lines.Text(), "\r")
		if !booted && strings.Contains(line, suiteMark) {
			booted = watchdog.Stop()
		}
		seen.read(line)
		g.log.printf("%s", line)
	}

	waited := command.Wait()
	if state := command.ProcessState; state != nil {
		g.log.printf("vm: QEMU used %.0f s of CPU time", (state.UserTime() + state.SystemTime()).Seconds())
	}
	if !booted && !watchdog.Stop() {
		return 0, errNoBoot
	}
	if ctx.Err() != nil {
		return 0, fmt.Errorf("the guest did not exit within %v", *timeout)
	}

	content, err := os.ReadFile(g.result)
	if err != nil {
		return 0, err
	}

	_, after, found := strings.Cut(string(content), "EXIT:")
	code, err := strconv.Atoi(strings.TrimSpace(after))
	if !found || err != nil {
		return 0, fmt.Errorf("the guest exited without a result (QEMU: %v)", waited)
	}
	if !seen.good() && code == 0 {
		code = 1
	}

	return code, nil
}

// report parses the suites' output.
type report struct {
	chosen  []suite
	current suite
	passed  map[string]int // top-level tests by suite
	skipped []string
	log     *log
}

// read parses one line of console output.
func (r *report) read(line string) {
	if r.passed == nil {
		r.passed = map[string]int{}
	}

	if name, found := strings.CutPrefix(line, suiteMark); found {
		for _, s := range r.chosen {
			if s.name == name {
				r.current = s
			}
		}
	}

	if strings.HasPrefix(line, "--- PASS: ") {
		r.passed[r.current.name]++
	}

	name, found := strings.CutPrefix(strings.TrimSpace(line), "--- SKIP: ")
	if !found {
		return
	}

	name, _, _ = strings.Cut(name, " ")
	test, _, _ := strings.Cut(name, "/")
	if _, may := r.current.skips[test]; !may {
		r.skipped = append(r.skipped, r.current.name+" "+name)
	}
}

// good prints a summary and reports whether every suite ran tests without unexpected skips.
func (r *report) good() bool {
	good := true
	for _, s := range r.chosen {
		r.log.printf("vm: %s: %d tests passed", s.name, r.passed[s.name])
		if r.passed[s.name] == 0 {
			r.log.printf("vm: %s: nothing was tested", s.name)
			good = false
		}
	}

	for _, name := range r.skipped {
		r.log.printf("vm: skipped, which counts as failed here: %s", name)
		good = false
	}

	return good
}
