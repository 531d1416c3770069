package client

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/cli/exit"
)

// Only statements carry an operator's signature. Any other fact on which a signature or a deletion depends
// must come from two hosts, because one of them may be compromised.

const (
	// agreeTimeout is how long hosts have to converge on an answer.
	agreeTimeout  = 5 * time.Second
	agreeInterval = 250 * time.Millisecond
)

// ErrDisagreement means that several hosts have answered, but no two alike.
var ErrDisagreement = errors.New("the hosts disagree")

// answer is one host's reply. An error is the host's refusal.
type answer[T any] struct {
	host       *Session
	value      T
	conclusion any
	err        error
}

// matches ignores the reason for a refusal.
func (a answer[T]) matches(other answer[T]) bool {
	if a.err != nil || other.err != nil {
		return a.err != nil && other.err != nil
	}
	return reflect.DeepEqual(a.conclusion, other.conclusion)
}

// question is something that each host can be asked.
type question[T any] struct {
	subject  string
	ask      func(host *Session) (T, error)
	conclude func(T) any
	isOffer  bool // it is a write, which does not depend on how current a host is
}

func (q question[T]) put(host *Session) answer[T] {
	a := answer[T]{host: host}
	a.value, a.err = q.ask(host)
	if a.err == nil {
		a.conclusion = q.conclude(a.value)
	}
	return a
}

// poll asks the session's cell and a witness at once, and then further witnesses until two answers match. It returns the
// answers in that order, without those of witnesses whose connection has failed.
func (q question[T]) poll(s *Session) []answer[T] {
	var second answer[T]
	var asking sync.WaitGroup
	witness := s.witnesses().first()
	if witness != nil {
		asking.Go(func() { second = q.put(witness) })
	}

	answers := []answer[T]{q.put(s.alone())}
	asking.Wait()
	if witness == nil || s.Client.Err() != nil {
		return answers
	}

	if witness.Client.Err() == nil {
		answers = append(answers, second)
	}
	if _, isSettled := majority(answers); isSettled {
		return answers
	}

	for other := range s.Witnesses() {
		if other == witness {
			continue
		}

		next := q.put(other)
		if other.Client.Err() == nil {
			answers = append(answers, next)
		}
		if _, isSettled := majority(answers); isSettled {
			break
		}
	}

	if len(answers) == 1 {
		s.witnesses().warnAlone()
	}
	return answers
}

// majority returns the first answer that another one matches.
func majority[T any](answers []answer[T]) (_ answer[T], found bool) {
	for i, a := range answers {
		if slices.ContainsFunc(answers[i+1:], a.matches) {
			return a, true
		}
	}
	return answer[T]{}, false
}

// alone returns a session on the same connection that asks no witnesses.
func (s *Session) alone() *Session {
	alone := *s
	alone.isAlone = true
	return &alone
}

// decide returns the answer of two hosts, or of the only one. It asks again until a timeout has passed.
func (q question[T]) decide(s *Session, timeout time.Duration) (value T, err error) {
	isChecked, err := s.checksCell()
	if err != nil {
		return value, err
	}
	if !isChecked && !s.distrusts {
		return q.ask(s)
	}

	start := time.Now()
	answers := q.poll(s)

	// Honest hosts differ for a moment after each change, and those that are behind must not outvote the one that has it.
	if len(answers) > 1 && !answers[0].matches(answers[1]) && !q.isOffer {
		catchUpAll(answers)
		answers = q.poll(s)
	}

	for len(answers) > 1 {
		if agreed, found := majority(answers); found {
			q.reportDissent(agreed, answers)
			return agreed.value, agreed.err
		}
		if time.Since(start) >= timeout {
			return answers[0].value, q.explainDisagreement(answers)
		}

		time.Sleep(agreeInterval)
		answers = q.poll(s)
	}

	return answers[0].value, answers[0].err
}

func catchUpAll[T any](answers []answer[T]) {
	var all sync.WaitGroup
	for _, a := range answers {
		all.Go(func() { _, _ = a.host.CatchUp() }) // a host that stays behind is outvoted
	}
	all.Wait()
}

func (q question[T]) reportDissent(agreed answer[T], answers []answer[T]) {
	for _, a := range answers {
		if !a.matches(agreed) {
			a.host.warnOfDissent(q.subject)
		}
	}
}

// warnOfDissent names, once in a run, a host that two others have contradicted.
func (s *Session) warnOfDissent(subject string) {
	if s.link.hasDissented.Swap(true) {
		return
	}
	s.App.Talk("warning: two other hosts contradict %s about %s\n"+
		"  If this happens again, check whether that host is compromised.", s.Path, subject)
}

func (q question[T]) explainDisagreement(answers []answer[T]) error {
	var hosts []string
	for _, a := range answers {
		if a.err != nil {
			hosts = append(hosts, fmt.Sprintf("%s: %v", a.host.Path, a.err))
		} else {
			hosts = append(hosts, a.host.Path)
		}
	}

	return exit.Errorf(exit.Failed, "%w about %s (%s), and no other host can settle the question\n"+
		"  Compare `colloid --ssh HOST status` for each host, and use --ssh to choose the host that you trust.",
		ErrDisagreement, q.subject, strings.Join(hosts, "; "))
}

func itself[T any](value T) any { return value }

// Agree returns the result of ask on which two hosts agree. A third settles a difference. Without one, Agree gives the
// hosts a few seconds to converge, and then fails with [ErrDisagreement]. subject appears in messages.
//
// It asks only the session's own cell if that is local, if the cluster requires no signatures, or if no other host answers.
// ask runs concurrently and repeatedly, so it must not print or change anything on this machine. Its errors count as answers.
func Agree[T any](s *Session, subject string, ask func(host *Session) (T, error)) (T, error) {
	return AgreeOn(s, subject, ask, itself)
}

// AgreeOn is like [Agree] for results that also have volatile parts. Two agree if conclude returns the same for both. The
// rest of the result is one host's word, so no signature or deletion may depend on it.
func AgreeOn[T any](s *Session, subject string, ask func(host *Session) (T, error), conclude func(T) any) (T, error) {
	return question[T]{subject: subject, ask: ask, conclude: conclude}.decide(s, agreeTimeout)
}

// AgreeNow is like [Agree], but gives the hosts no time to converge. With [ErrDisagreement] it returns the result of the session's own cell.
func AgreeNow[T any](s *Session, subject string, ask func(host *Session) (T, error)) (T, error) {
	return question[T]{subject: subject, ask: ask, conclude: itself[T]}.decide(s, 0)
}

// AskAny returns the result of the session's own cell or, if that refuses, of the first witness that does not. It is for facts
// that decide nothing which is signed, so that no host can block a command by withholding them.
func AskAny[T any](s *Session, ask func(host *Session) (T, error)) (T, error) {
	value, refusal := ask(s)
	if isChecked, _ := s.checksCell(); refusal == nil || !isChecked || s.Client.Err() != nil {
		return value, refusal
	}

	for host := range s.Witnesses() {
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
	if errors.Is(err, ErrDisagreement) {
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
	_, err := question[any]{subject: subject, ask: ask, conclude: itself[any], isOffer: true}.decide(s, 0)
	if !errors.Is(err, ErrDisagreement) {
		return err
	}

	if !s.link.hasDissented.Swap(true) {
		s.App.Talk("warning: only one host has accepted the change: %v", err)
	}
	return nil
}
