package gwd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os/exec"
	"syscall"
	"time"

	"colloid.net/ipc/gwpb"
)

const (
	hookTimeout = 30 * time.Second
	// hookRepeat is how often the owner runs the hook again. Another gateway may have moved the address meanwhile: one
	// that was cut off, or a predecessor whose request reached the provider late.
	hookRepeat = 15 * time.Second
	// hookRetry is the least time between two runs for one address, which protects the provider's rate limit.
	hookRetry = 2 * time.Second
	// weakDelay keeps a gateway that has briefly lost its peers from taking the address from them.
	weakDelay = 10 * time.Second
	// weakRepeat replaces hookRepeat for such a gateway. A rival that has taken the address may have died since.
	weakRepeat = 5 * time.Minute
	// failureMemory is how long a gateway whose hook has failed leaves the address to the others.
	failureMemory = 30 * time.Second
	hookOutputMax = 4096
)

// hookState tracks the runs of the hook for one address.
type hookState struct {
	cancel   context.CancelFunc // set while the program runs
	claimed  time.Time          // when the present claim began, or zero
	moved    bool               // a run has succeeded during the present claim
	term     uint32             // of the last run that succeeded
	finished time.Time          // when the last run ended
	err      error              // of the last run
	// unconfirmed means that the last run took the address with a preferred claim. A rival may have done so at the same
	// moment, so such a run is always repeated once.
	unconfirmed bool
}

// needsMove reports whether no run has succeeded for the claim as it is now.
func (h *hookState) needsMove(request *gwpb.VIP) bool {
	return !h.moved || h.term != request.Term || h.err != nil
}

// isDue reports whether the hook should run now for a claimed address.
func (h *hookState) isDue(now time.Time, request *gwpb.VIP) bool {
	idle := now.Sub(h.finished)
	needsMove := h.needsMove(request)
	switch {
	case h.cancel != nil || idle < hookRetry:
		return false
	case request.Weak:
		// A weak claim must not fight a better one that it cannot hear. But it may be the last gateway alive.
		needsRepeat := idle >= weakRepeat || (h.unconfirmed && idle >= hookRepeat)
		return (needsMove || needsRepeat) && now.Sub(h.claimed) >= weakDelay
	case request.Defers:
		// The other half has probably died, so this one does not wait. If it has not, it takes the address back.
		return needsMove || idle >= weakRepeat
	}

	return needsMove || idle >= hookRepeat
}

// release ends a claim.
func (h *hookState) release() {
	if h.cancel != nil {
		h.cancel()
	}
	h.claimed = time.Time{}
	h.moved = false
}

// releaseHooks ends the claims of addresses that have left the lease. Their state stays for a while, so that meshd cannot
// evade hookRetry by dropping an address and adding it again.
func (d *Daemon) releaseHooks(now time.Time) {
	for address, h := range d.hooks {
		if v := d.vips[address]; v != nil && v.state.GetHook() {
			continue
		}
		h.release()
		if h.cancel == nil && now.Sub(h.finished) > failureMemory {
			delete(d.hooks, address)
		}
	}
}

// announceHook has the provider route a claimed address to this host.
func (d *Daemon) announceHook(now time.Time, address netip.Addr, v *vip, state *gwpb.State) error {
	if d.hooks[address] == nil {
		d.hooks[address] = new(hookState)
	}

	h, program := d.hooks[address], d.policy.Policy().Hook
	if program == "" {
		h.release()
		return errors.New("this host has no \"hook\" line; add one with `colloid cluster policy add gwd`")
	}

	state.Hook = true
	if !v.mayClaim() {
		h.release()
		if now.Sub(h.finished) > failureMemory {
			h.err = nil
		}
		return h.err
	}

	if h.claimed.IsZero() {
		h.claimed = now
	}
	if h.isDue(now, v.request) {
		d.startHook(program, address, v)
	}

	state.Held = h.moved
	return h.err
}

func (d *Daemon) startHook(program string, address netip.Addr, v *vip) {
	h, term := d.hooks[address], v.request.Term
	isPreferred := !v.request.Weak && !v.request.Defers
	h.unconfirmed = isPreferred && h.needsMove(v.request)
	claim, cancel := context.WithCancel(context.Background())
	h.cancel = cancel

	go func() {
		defer cancel()

		err := runHook(claim, program, address)
		d.process.Do(func() {
			h.cancel = nil
			h.finished = time.Now()
			if claim.Err() != nil {
				return // the claim has ended meanwhile
			}
			if err != nil && h.err == nil {
				slog.Error("cannot move the VIP to this host", "address", address, "error", err)
			}
			h.err = err
			if err == nil {
				h.moved = true
				h.term = term
			}

			d.update()
		})
	}()
}

// runHook runs the program with the address as its only argument, and kills its process group if ctx ends.
func runHook(ctx context.Context, program string, address netip.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, hookTimeout)
	defer cancel()

	var output tail
	command := exec.CommandContext(ctx, program, address.String())
	command.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	command.Stderr = &output
	command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	command.Cancel = func() error { return syscall.Kill(-command.Process.Pid, syscall.SIGKILL) }
	command.WaitDelay = time.Second

	err := command.Run()
	switch {
	case err == nil:
		return nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("the hook did not finish in %v", hookTimeout)
	}

	return fmt.Errorf("the hook failed (%w): %s", err, output.lastLine())
}

// tail keeps the end of what is written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-hookOutputMax):]
	return len(p), nil
}

func (t *tail) lastLine() []byte {
	text := bytes.TrimSpace(*t)
	return text[bytes.LastIndexByte(text, '\n')+1:]
}
