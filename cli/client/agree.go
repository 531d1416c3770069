package client

import (
	"errors"
	"iter"
	"time"

	"colloid.net/cli/verify"
)

// agreeTimeout is how long hosts have to converge on an answer.
const agreeTimeout = 5 * time.Second

// question is something that each host of a context can be asked.
type question[T any] = verify.Question[*Session, T]

// hostGroup connects package verify to a session's host and its peers.
type hostGroup struct{ session *Session }

func (g hostGroup) Chosen() *Session                         { return g.session.alone() }
func (g hostGroup) Peers() iter.Seq[*Session]                { return g.session.Peers() }
func (g hostGroup) WarnUnconfirmed()                         { g.session.peers().warnAlone() }
func (hostGroup) Name(host *Session) string                  { return host.Path }
func (hostGroup) IsConnected(host *Session) bool             { return host.Client.Err() == nil }
func (hostGroup) CatchUp(host *Session)                      { _, _ = host.CatchUp() } // a host that stays behind is outvoted
func (hostGroup) WarnOutvoted(host *Session, subject string) { host.warnOfDissent(subject) }

// decide returns the answer of two hosts, or of the session's own if its replies need no check.
func decide[T any](s *Session, q question[T], timeout time.Duration) (value T, err error) {
	isChecked, err := s.checksCell()
	if err != nil {
		return value, err
	}
	if !isChecked && !s.distrusts {
		return q.Ask(s)
	}
	return q.Decide(hostGroup{s}, timeout)
}

// alone returns a session on the same connection that asks no peers.
func (s *Session) alone() *Session {
	alone := *s
	alone.isAlone = true
	return &alone
}

// warnOfDissent names, once in a run, a host that two others have contradicted.
func (s *Session) warnOfDissent(subject string) {
	if s.link.hasDissented.Swap(true) {
		return
	}
	s.App.Talk("warning: two other hosts contradict %s about %s\n"+
		"  If this happens again, check whether that host is compromised.", s.Path, subject)
}

func itself[T any](value T) any { return value }

// Agree returns the result of ask on which two hosts agree. A third settles a difference. Without one, Agree gives the
// hosts a few seconds to converge, and then fails with [verify.ErrDisagreement]. subject appears in messages.
//
// It asks only the session's own cell if that is local, if the cluster requires no signatures, or if no other host answers.
// ask runs concurrently and repeatedly, so it must not print or change anything on this machine. Its errors count as answers.
func Agree[T any](s *Session, subject string, ask func(host *Session) (T, error)) (T, error) {
	return AgreeOn(s, subject, ask, itself)
}

// AgreeOn is like [Agree] for results that also have volatile parts. Two agree if conclude returns the same for both. The
// rest of the result is one host's word, so no signature or deletion may depend on it.
func AgreeOn[T any](s *Session, subject string, ask func(host *Session) (T, error), conclude func(T) any) (T, error) {
	return decide(s, question[T]{Subject: subject, Ask: ask, Conclude: conclude}, agreeTimeout)
}

// AgreeNow is like [Agree], but gives the hosts no time to converge. With [verify.ErrDisagreement] it returns the result of the session's own cell.
func AgreeNow[T any](s *Session, subject string, ask func(host *Session) (T, error)) (T, error) {
	return decide(s, question[T]{Subject: subject, Ask: ask, Conclude: itself[T]}, 0)
}

// AskAny returns the result of the session's own cell or, if that refuses, of the first peer that does not. It is for facts
// that decide nothing which is signed, so that no host can block a command by withholding them.
func AskAny[T any](s *Session, ask func(host *Session) (T, error)) (T, error) {
	value, refusal := ask(s)
	if isChecked, _ := s.checksCell(); refusal == nil || !isChecked || s.Client.Err() != nil {
		return value, refusal
	}

	for host := range s.Peers() {
		if other, err := ask(host); err == nil {
			return other, nil
		}
	}
	return value, refusal
}

// Check is like [Agree] for a check that only passes or fails.
func (s *Session) Check(subject string, check func(host *Session) error) error {
	_, err := Agree(s, subject, func(host *Session) (struct{}, error) { return struct{}{}, check(host) })
	return err
}

// CheckNow is like Check for commands that must work in an emergency. It does not wait, and passes if the hosts disagree.
func (s *Session) CheckNow(subject string, check func(host *Session) error) error {
	_, err := AgreeNow(s, subject, func(host *Session) (struct{}, error) { return struct{}{}, check(host) })
	if errors.Is(err, verify.ErrDisagreement) {
		return nil
	}
	return err
}

// Distrusting returns a session on the same connection that needs agreement even if the cluster requires no signatures.
func (s *Session) Distrusting() *Session {
	distrusting := *s
	distrusting.distrusts = true
	return &distrusting
}

// Deliver hands something to two hosts, so that a compromised one cannot drop it unnoticed. offer must be idempotent, and
// safe for concurrent use. Deliver never waits for agreement: it fails only if two hosts refuse, or the only one.
func (s *Session) Deliver(subject string, offer func(host *Session) error) error {
	ask := func(host *Session) (any, error) { return nil, offer(host) }
	_, err := decide(s, question[any]{Subject: subject, Ask: ask, Conclude: itself[any], IsOffer: true}, 0)
	if !errors.Is(err, verify.ErrDisagreement) {
		return err
	}

	if !s.link.hasDissented.Swap(true) {
		s.App.Talk("warning: only one host has accepted the change: %v", err)
	}
	return nil
}
