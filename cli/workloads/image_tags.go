package workloads

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/exit"
	"colloid.net/cli/output"
	"colloid.net/cli/workloads/registry"
	"colloid.net/ipc/operator"
)

// tagResolver finds the digests of image tags and module URLs for one command. The operator signs them, so a single
// remote host must not choose one unnoticed.
type tagResolver struct {
	app        *client.App
	registries registry.Client
	known      map[string]*operator.Resolved
	others     iter.Seq[*client.Session]
}

func newTagResolver(a *client.App) *tagResolver {
	return &tagResolver{app: a, known: map[string]*operator.Resolved{}, others: a.OtherCells()}
}

// answer is what one host has made of a reference.
type answer struct {
	host     string
	resolved *operator.Resolved // nil if there is an error
	err      error
}

// resolve returns the same digest for each use of a reference.
func (t *tagResolver) resolve(ctx context.Context, reference string) (_ *operator.Resolved, err error) {
	if t.known[reference] == nil {
		t.known[reference], err = t.lookUp(ctx, reference)
	}

	if err != nil && strings.Contains(reference, "://") {
		return nil, fmt.Errorf("cannot resolve module %s: %w; or add its sha256 to the workload", reference, err)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot resolve image %s: %w; or specify its digest: image %[1]s@sha256:DIGEST", reference, err)
	}

	return t.known[reference], nil
}

func (t *tagResolver) lookUp(ctx context.Context, reference string) (*operator.Resolved, error) {
	request := operator.Request{Operation: operator.OperationResolve, Reference: reference}
	first := collectAnswer(func(each func(operator.Reply)) error { return askRunnerd(ctx, t.app, request, nil, each) })

	// A local runnerd is root or the operator on the machine that has the key, so it is as trustworthy as this process.
	failure, _ := errors.AsType[*exit.Error](first.err)
	isInvalid := failure != nil && failure.Code == exit.Usage
	if !t.app.IsRemote() || isInvalid || strings.HasPrefix(reference, "localhost/") {
		return first.resolved, first.err
	}

	first.host = t.app.RemoteHost()
	own, ownErr := t.registries.Resolve(ctx, reference)
	if ownErr == nil {
		if first.err != nil {
			t.app.Talk("warning: %s may be unable to pull %s: %v", first.host, reference, first.err)
		}
		return own, nil
	}

	chosen, isConfirmed := agree(first, func(yield func(answer) bool) {
		for s := range t.others {
			next := collectAnswer(func(each func(operator.Reply)) error { return s.Relay.Runnerd(ctx, request, nil, each) })
			next.host = s.Path
			if !yield(next) {
				return
			}
		}
	})
	if chosen.isFromRegistry() && !isConfirmed {
		t.app.Talk("warning: only %s could resolve %s, so nothing confirms its digest; on this machine: %s",
			chosen.host, reference, output.Printable(ownErr.Error()))
	}

	return chosen.resolved, chosen.err
}

func collectAnswer(ask func(each func(operator.Reply)) error) answer {
	var resolved *operator.Resolved
	err := ask(func(r operator.Reply) { resolved = cmp.Or(r.Resolved, resolved) })
	if err != nil || resolved == nil {
		return answer{err: cmp.Or(err, errors.New("no reply from runnerd"))}
	}

	return answer{resolved: resolved}
}

func (a answer) isFromRegistry() bool { return a.err == nil && !a.resolved.Loaded }

// agree reads answers until two have the same digest. If at most one host reaches the registry, it returns that answer,
// or else the first, unconfirmed.
func agree(first answer, others iter.Seq[answer]) (chosen answer, isConfirmed bool) {
	var seen []answer
	if first.isFromRegistry() {
		seen = append(seen, first)
	}

	for next := range others {
		if !next.isFromRegistry() {
			continue
		}
		if slices.ContainsFunc(seen, func(a answer) bool { return a.resolved.Digest == next.resolved.Digest }) {
			return next, true
		}
		seen = append(seen, next)
	}

	switch len(seen) {
	case 0:
		return first, false
	case 1:
		return seen[0], false
	}

	var claims []string
	for _, a := range seen {
		claims = append(claims, fmt.Sprintf("%s has %.71s", a.host, output.Printable(a.resolved.Digest)))
	}
	return answer{err: fmt.Errorf("the hosts disagree (%s): try again in case it has just moved", strings.Join(claims, ", "))}, false
}
