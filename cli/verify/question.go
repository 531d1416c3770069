// Package verify decides what the CLI may believe of its hosts' answers, since any one host may be compromised.
//
// [Verified] statements carry an operator's signature, which must lead to the root key on this machine. Any other fact on which
// a signature or a deletion depends is a [Question], which two hosts must answer alike.
package verify

import (
	"errors"
	"iter"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"colloid.net/cli/exit"
)

// pollInterval is the delay before hosts that differ are asked again.
const pollInterval = 250 * time.Millisecond

// ErrDisagreement means that several hosts have answered, but no two alike.
var ErrDisagreement = errors.New("the hosts disagree")

// Hosts are the host that a command uses, and the peers that can confirm its answers. H is a connection to one host.
type Hosts[H comparable] interface {
	Chosen() H
	// Peers yields the other hosts that answer, always in the same order.
	Peers() iter.Seq[H]
	Name(host H) string
	IsConnected(host H) bool
	// CatchUp waits briefly for a host to receive the cluster's latest changes.
	CatchUp(host H)
	// WarnUnconfirmed tells the operator that only the chosen host has answered.
	WarnUnconfirmed()
	// WarnOutvoted tells the operator that two others have contradicted a host.
	WarnOutvoted(host H, subject string)
}

// Answer is one host's reply. An error is the host's refusal.
type Answer[H comparable, T any] struct {
	Host  H
	Value T
	Err   error

	conclusion any
}

// matches ignores the reason for a refusal.
func (a Answer[H, T]) matches(other Answer[H, T]) bool {
	if a.Err != nil || other.Err != nil {
		return a.Err != nil && other.Err != nil
	}
	return reflect.DeepEqual(a.conclusion, other.conclusion)
}

// Question is something that each host can be asked.
type Question[H comparable, T any] struct {
	Subject  string                  // for messages
	Ask      func(host H) (T, error) // runs concurrently and repeatedly
	Conclude func(T) any             // returns the part of a value on which hosts must agree
	IsOffer  bool                    // it is a write, which does not depend on how current a host is
}

func (q Question[H, T]) put(host H) Answer[H, T] {
	a := Answer[H, T]{Host: host}
	a.Value, a.Err = q.Ask(host)
	if a.Err == nil {
		a.conclusion = q.Conclude(a.Value)
	}
	return a
}

// Poll asks the chosen host and a peer at once, and then further peers until two answers match. It returns the
// answers in that order, without those of peers whose connection has failed.
func (q Question[H, T]) Poll(hosts Hosts[H]) []Answer[H, T] {
	var second Answer[H, T]
	var asking sync.WaitGroup
	hasPeer := false
	for peer := range hosts.Peers() {
		hasPeer = true
		asking.Go(func() { second = q.put(peer) })
		break
	}

	answers := []Answer[H, T]{q.put(hosts.Chosen())}
	asking.Wait()
	if !hasPeer || !hosts.IsConnected(answers[0].Host) {
		return answers
	}

	if hosts.IsConnected(second.Host) {
		answers = append(answers, second)
	}
	if _, isSettled := Majority(answers); isSettled {
		return answers
	}

	for peer := range hosts.Peers() {
		if peer == second.Host {
			continue
		}

		next := q.put(peer)
		if hosts.IsConnected(peer) {
			answers = append(answers, next)
		}
		if _, isSettled := Majority(answers); isSettled {
			break
		}
	}

	if len(answers) == 1 {
		hosts.WarnUnconfirmed()
	}
	return answers
}

// Majority returns the first answer that another one matches.
func Majority[H comparable, T any](answers []Answer[H, T]) (_ Answer[H, T], found bool) {
	for i, a := range answers {
		if slices.ContainsFunc(answers[i+1:], a.matches) {
			return a, true
		}
	}
	return Answer[H, T]{}, false
}

// Decide returns the answer of two hosts, or of the only one. It asks again until a timeout has passed, and then returns
// the chosen host's value with [ErrDisagreement].
func (q Question[H, T]) Decide(hosts Hosts[H], timeout time.Duration) (T, error) {
	start := time.Now()
	answers := q.Poll(hosts)

	// Honest hosts differ for a moment after each change, and those that are behind must not outvote the one that has it.
	if len(answers) > 1 && !answers[0].matches(answers[1]) && !q.IsOffer {
		var all sync.WaitGroup
		for _, a := range answers {
			all.Go(func() { hosts.CatchUp(a.Host) })
		}
		all.Wait()
		answers = q.Poll(hosts)
	}

	for len(answers) > 1 {
		if agreed, found := Majority(answers); found {
			q.reportDissent(hosts, agreed, answers)
			return agreed.Value, agreed.Err
		}
		if time.Since(start) >= timeout {
			return answers[0].Value, q.Disagreement(hosts, answers)
		}

		time.Sleep(pollInterval)
		answers = q.Poll(hosts)
	}

	return answers[0].Value, answers[0].Err
}

func (q Question[H, T]) reportDissent(hosts Hosts[H], agreed Answer[H, T], answers []Answer[H, T]) {
	for _, a := range answers {
		if !a.matches(agreed) {
			hosts.WarnOutvoted(a.Host, q.Subject)
		}
	}
}

// Disagreement returns an [ErrDisagreement] that names the hosts and their refusals.
func (q Question[H, T]) Disagreement(hosts Hosts[H], answers []Answer[H, T]) error {
	var names []string
	for _, a := range answers {
		name := hosts.Name(a.Host)
		if a.Err != nil {
			name += ": " + a.Err.Error()
		}
		names = append(names, name)
	}

	return exit.Errorf(exit.Failed, "%w about %s (%s), and no other host can settle the question\n"+
		"  Compare `colloid --ssh HOST status` for each host, and use --ssh to choose the host that you trust.",
		ErrDisagreement, q.Subject, strings.Join(names, "; "))
}
