package proxy

import (
	"cmp"
	"crypto/sha256"
	"hash/maphash"
	"maps"
	"net/http"
	"slices"

	"golang.org/x/crypto/bcrypt"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/workload"
)

// hasGuardBeyond reports whether r has a guard that other lacks, or has with another value.
func (r *rules) hasGuardBeyond(other *rules) bool {
	differs := func(name string) bool { return r.source[name] != "" && r.source[name] != other.source[name] }
	return (r.invalid && !other.invalid) || slices.ContainsFunc(workload.GuardRules, differs)
}

// turn lets one request pass at a time, in the order of arrival.
type turn chan struct{}

// hashing is the turn to compute a hash, so that guessing passwords cannot take more than one core.
var hashing = make(turn, 1)

// logins orders the password checks of one route. A request waits behind those of its own client, then behind one for
// each other client, and then behind one for each other route. Guesses thus delay mostly their sender.
type logins struct {
	seed    maphash.Seed
	clients [256]turn // by a hash of the address
	route   turn
	// decoy is the hash that is checked for an unknown user, so that the time does not reveal who exists.
	decoy string
}

func newLogins(users map[string]string) *logins {
	l := &logins{seed: maphash.MakeSeed(), route: make(turn, 1), decoy: slices.Max(slices.Collect(maps.Values(users)))}
	for i := range l.clients {
		l.clients[i] = make(turn, 1)
	}

	return l
}

// check reports whether a password has a hash. It reports false if the request ends first.
func (l *logins) check(request *http.Request, hash, password string) bool {
	client := maphash.Comparable(l.seed, server.ClientOf(request.RemoteAddr)) % uint64(len(l.clients))
	for _, t := range []turn{l.clients[client], l.route, hashing} {
		select {
		case t <- struct{}{}:
			defer func() { <-t }()
		case <-request.Context().Done():
			return false
		}
	}

	return bcrypt.CompareHashAndPassword([]byte(hash), []byte(password)) == nil
}

func (r *rules) authenticates(request *http.Request) bool {
	if len(r.users) == 0 {
		return true
	}

	user, password, hasCredentials := request.BasicAuth()
	if !hasCredentials {
		return false
	}

	hash, known := r.users[user]
	digest := sha256.Sum256([]byte(hash + password))
	if last, ok := r.verified.Load(user); ok && last == digest {
		return true
	}

	matches := r.logins.check(request, cmp.Or(hash, r.logins.decoy), password)
	if !known || !matches {
		return false
	}

	r.verified.Store(user, digest)
	return true
}
