package images

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/ssh"
	"colloid.net/cli/exit"
	"colloid.net/cli/images/registry"
	"colloid.net/cli/output"
	"colloid.net/ipc/api"
	"colloid.net/ipc/operator"
)

// TagResolver finds the digests of image tags and module URLs for one command. The operator signs them, so a single
// remote host must not choose one unnoticed.
type TagResolver struct {
	app        *client.App
	session    *client.Session
	registries registry.Client
	known      map[string]*operator.Resolved
	digests    map[string]answer // of Current
	status     *api.Status       // of IsLost, or nil
}

// NewTagResolver returns a resolver that asks the hosts of a session.
func NewTagResolver(s *client.Session) *TagResolver {
	return &TagResolver{app: s.App, session: s, known: map[string]*operator.Resolved{}, digests: map[string]answer{}}
}

// NotePull tells the cluster whether a pull has had to keep the image of a workload, which raises or clears an alarm.
func (t *TagResolver) NotePull(key string, outcome api.PullOutcome) {
	_, _ = t.session.Do(api.CodeNotePull, append([]byte{byte(outcome)}, key...)) // the command has also said so
}

// IsLost reports whether the cluster knows a pushed image of which no running host has a copy.
func (t *TagResolver) IsLost(digest string) bool {
	if t.status == nil {
		t.status, _ = t.session.Status() // the command's next request fails too
	}
	return t.status != nil && slices.ContainsFunc(t.status.Images, func(i api.PushedImage) bool { return i.Digest == digest && len(i.Cells) == 0 })
}

// IsStrict reports whether one host's word is not enough, because the digest gets a signature and another host answers.
func (t *TagResolver) IsStrict() bool {
	isSigned, err := t.session.RequiresSignatures()
	return (isSigned || err != nil) && t.session.HasPeer()
}

// askPeers yields the answers of the other hosts.
func (t *TagResolver) askPeers(ctx context.Context, request operator.Request) iter.Seq[answer] {
	return func(yield func(answer) bool) {
		for s := range t.session.Peers() {
			next := collectAnswer(func(each func(operator.Reply)) error { return s.Relay.Runnerd(ctx, request, nil, each) })
			next.host = s.Path
			if !yield(next) {
				return
			}
		}
	}
}

// Inspect describes an image that is named by its digest. One that was pushed may be on only one host so far, whose word
// then counts: it cannot change the running image, and the workload must not lose its VOLUMEs.
func (t *TagResolver) Inspect(ctx context.Context, reference string) (*operator.Resolved, error) {
	request := operator.Request{Operation: operator.OperationResolve, Reference: reference}
	first := collectAnswer(func(each func(operator.Reply)) error { return client.AskRunnerd(ctx, t.app, request, nil, each) })
	if !t.IsStrict() {
		return first.resolved, first.err
	}

	seen := []answer{first}
	for next := range t.askPeers(ctx, request) {
		isSame := func(a answer) bool { return a.err == nil && slices.Equal(a.resolved.Volumes, next.resolved.Volumes) }
		if next.err == nil && slices.ContainsFunc(seen, isSame) {
			return next.resolved, nil
		}
		seen = append(seen, next)
	}

	return first.resolved, first.err
}

// answer is what one host has made of a reference.
type answer struct {
	host     string
	resolved *operator.Resolved // nil if there is an error
	err      error
}

// Resolve returns the same digest for each use of a reference.
func (t *TagResolver) Resolve(ctx context.Context, reference string) (_ *operator.Resolved, err error) {
	if t.known[reference] == nil {
		err = t.digests[reference].err // asking again would only double the wait
		if err == nil {
			t.known[reference], err = t.lookUp(ctx, operator.Request{Operation: operator.OperationResolve, Reference: reference})
		}
	}

	if err != nil && strings.Contains(reference, "://") {
		return nil, fmt.Errorf("cannot resolve module %s: %w\n"+
			"  To skip this lookup, add its sha256 to the workload.", reference, err)
	}
	if err != nil && strings.HasPrefix(reference, "localhost/") {
		return nil, fmt.Errorf("cannot resolve image %s: %w\n"+
			"  If the service has a build section, add --build. Otherwise, send the image with `colloid images push`.", reference, err)
	}
	if err != nil {
		skip := "\n  To skip this lookup, specify its digest: image " + reference + "@sha256:DIGEST"
		return nil, fmt.Errorf("cannot resolve image %s: %w%s", reference, err, cmp.Or(RemedyFor(reference, operator.CauseOf(err)), skip))
	}

	return t.known[reference], nil
}

// Current is like Resolve, but may leave out the architectures and volumes. Registries do not count it as a pull.
func (t *TagResolver) Current(ctx context.Context, reference string) (*operator.Resolved, error) {
	if t.known[reference] != nil {
		return t.known[reference], nil
	}

	a, isKnown := t.digests[reference]
	if !isKnown {
		a.resolved, a.err = t.lookUp(ctx, operator.Request{Operation: operator.OperationResolve, Reference: reference, DigestOnly: true})
		t.digests[reference] = a
	}
	return a.resolved, a.err
}

func (t *TagResolver) lookUp(ctx context.Context, request operator.Request) (*operator.Resolved, error) {
	reference := request.Reference
	resolveHere := t.registries.Resolve
	if request.DigestOnly {
		resolveHere = t.registries.ResolveDigest
	}

	first := collectAnswer(func(each func(operator.Reply)) error { return client.AskRunnerd(ctx, t.app, request, nil, each) })

	// A local runnerd is root or the operator on the machine that has the key, so it is as trustworthy as this process.
	failure, _ := errors.AsType[*exit.Error](first.err)
	isInvalid := failure != nil && failure.Code == exit.Usage && !t.IsStrict()
	if !t.app.IsRemote() || isInvalid || strings.HasPrefix(reference, "localhost/") {
		return first.resolved, first.err
	}

	first.host = t.session.Path
	own, ownErr := resolveHere(ctx, reference)
	if ownErr == nil {
		if first.err != nil && !request.DigestOnly {
			t.app.Talk("warning: %s may be unable to pull %s: %v", first.host, reference, first.err)
		}
		return own, nil
	}

	chosen, isConfirmed := agree(first, t.askPeers(ctx, request), t.IsStrict())
	isTrusted := isConfirmed || t.isThisMachine(chosen.host)
	if chosen.isFromRegistry() && !isTrusted && !request.DigestOnly { // such a digest is only compared, and never signed
		t.app.Talk("warning: only %s could resolve %s, so nothing confirms its digest; on this machine: %s",
			chosen.host, reference, output.Printable(ownErr.Error()))
	}

	return chosen.resolved, chosen.err
}

// isThisMachine reports whether an answer's host is the one on which this command runs, as after `colloid init localhost`.
func (t *TagResolver) isThisMachine(host string) bool {
	target, _ := t.app.Target()
	return target != nil && slices.ContainsFunc(target.Cells, func(d ssh.Destination) bool { return d.String() == host && target.IsLocal(d) })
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

// confirms reports whether two answers from a registry have the same effect on a workload.
func (a answer) confirms(other answer) bool {
	x, y := a.resolved, other.resolved
	return x.Digest == y.Digest && slices.Equal(x.Architectures, y.Architectures) && slices.Equal(x.Volumes, y.Volumes)
}

// agree reads answers until two confirm each other. If no host reaches the registry, it returns the first answer. If only
// one does, it returns that one unconfirmed, unless isStrict is set.
func agree(first answer, others iter.Seq[answer], isStrict bool) (chosen answer, isConfirmed bool) {
	var seen, failed []answer
	note := func(a answer) {
		if a.isFromRegistry() {
			seen = append(seen, a)
		} else {
			failed = append(failed, a)
		}
	}

	// The digest will be signed, and a compromised host can report any. So two hosts must agree, and a third settles a
	// difference.
	note(first)
	for next := range others {
		if next.isFromRegistry() && slices.ContainsFunc(seen, next.confirms) {
			return next, true
		}
		note(next)
	}

	switch {
	case len(seen) == 0:
		return first, false
	case len(seen) == 1 && isStrict && len(failed) > 1:
		return failed[0], false
	case len(seen) == 1 && isStrict:
		return answer{err: fmt.Errorf("only %s has found it, as %.71s", seen[0].host, output.Printable(seen[0].resolved.Digest))}, false
	case len(seen) == 1:
		return seen[0], false
	}

	var claims []string
	for _, a := range seen {
		claims = append(claims, fmt.Sprintf("%s has %.71s", a.host, output.Printable(a.resolved.Digest)))
	}
	return answer{err: fmt.Errorf("the hosts disagree (%s): write @sha256:DIGEST after the tag to choose one", strings.Join(claims, ", "))}, false
}
