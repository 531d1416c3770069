package access

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"colloid.net/internal/background"
	"colloid.net/internal/safepath"
	"colloid.net/ipc/grant"
	"colloid.net/runnerd/policy"
)

var errUnknownKey = errors.New("no operator of this host has the key")

const (
	// grantSkew is how far the clock of an operator's machine may be from this host's.
	grantSkew = 30 * time.Second
	// grantLifetime is the longest validity accepted for a grant, which limits the nonces to remember.
	grantLifetime = 2 * time.Minute
	// grantsMax limits the remembered grants. Further ones are refused until some expire.
	grantsMax = 4096
	grantSize = grant.NonceSize + 8
	// grantsFileMax is the size of the floor and of that many grants.
	grantsFileMax = 8 + grantsMax*grantSize
)

// grants persists the nonces of used grants, so that they cannot be replayed after a restart or power failure. Only the
// supervisor goroutine accesses it.
type grants struct {
	path string
	used map[[grant.NonceSize]byte]int64 // expiry in Unix seconds, by nonce
	// floor is the latest expiry among forgotten nonces. Rejecting grants that expire by then prevents replay if the
	// clock is set back.
	floor int64
}

// openGrants loads the used nonces. If the file is corrupt, all grants signed so far are rejected.
func openGrants(path string, now time.Time) (*grants, error) {
	g := &grants{path: path, used: map[[grant.NonceSize]byte]int64{}}
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return g, nil
	}
	if err != nil || !g.parse(text) {
		g.floor = now.Add(grantLifetime + grantSkew).Unix()
		return g, fmt.Errorf("%s cannot be read: grants signed before now are refused", path)
	}

	return g, nil
}

// parse is the inverse of encode. If it returns false, g is unchanged.
func (g *grants) parse(text []byte) bool {
	if len(text) < 8 || (len(text)-8)%grantSize != 0 || len(text) > grantsFileMax {
		return false
	}
	g.floor = int64(binary.BigEndian.Uint64(text))
	for rest := text[8:]; len(rest) > 0; rest = rest[grantSize:] {
		g.used[[grant.NonceSize]byte(rest)] = int64(binary.BigEndian.Uint64(rest[grant.NonceSize:]))
	}
	return true
}

// forget drops expired nonces.
func (g *grants) forget(now time.Time) {
	for nonce, expiry := range g.used {
		if expiry < now.Add(-grantSkew).Unix() {
			g.floor = max(g.floor, expiry)
			delete(g.used, nonce)
		}
	}
}

// digest returns the value that a grant for this request must have signed.
func (r *execRequest) digest() [32]byte {
	return grant.Command{
		Arguments: r.arguments, Environment: r.environment, User: r.user, Terminal: r.terminal, Input: r.input,
		Path: r.path, Into: r.into, Directory: r.directory,
	}.Digest()
}

// use verifies and consumes a grant for a command in a workload. Errors include the remedy. The command must
// wait for save.
func (g *grants) use(raw []byte, key string, command [32]byte, p *policy.Policy, now time.Time) (operator string, err error) {
	if !p.AllowsExec(key) {
		return "", fmt.Errorf("exec and cp are disabled for %s on this host: %s", key, policy.Advice("exec %s", key))
	}
	if len(raw) == 0 {
		return "", errors.New("the request has no grant: use `colloid exec` or `colloid cp`, which sign one")
	}

	claimed, err := grant.Parse(raw)
	if err != nil {
		return "", fmt.Errorf("cannot parse the grant: %w", err)
	}

	who := p.Operator(claimed.KeyID)
	if who == nil {
		return "", fmt.Errorf("%w with the ID %x", errUnknownKey, claimed.KeyID)
	}
	if !who.Covers(key) {
		return "", fmt.Errorf("host policy confines operator %s to %s", who.Name, strings.Join(who.Workloads, " and "))
	}

	signed, err := grant.Verify(raw, who.Key, now)
	// The operator's clock may be behind, so a grant that expired within grantSkew is verified as if it had not.
	if errors.Is(err, grant.ErrExpired) && now.Before(claimed.Expiry.Add(grantSkew)) && !now.Before(claimed.Expiry) {
		signed, err = grant.Verify(raw, who.Key, claimed.Expiry.Add(-time.Second))
	}

	expiry := signed.Expiry.Unix()
	switch {
	case errors.Is(err, grant.ErrExpired):
		return "", fmt.Errorf("the grant has expired (valid until %s, host time %s): compare the clocks, which must agree within %v", claimed.Expiry.Format(time.TimeOnly), now.UTC().Format(time.TimeOnly), grantSkew)
	case err != nil:
		return "", fmt.Errorf("grant of operator %s: %w", who.Name, err)
	case signed.Expiry.Sub(now) > grantLifetime:
		return "", fmt.Errorf("the grant is valid for %v from now, more than %v: compare the clocks",
			signed.Expiry.Sub(now).Round(time.Second), grantLifetime)
	case signed.Command != command:
		return "", errors.New("the grant is for another command: a host may have altered the request")
	case signed.Workload != key:
		return "", fmt.Errorf("the grant is for %.96q, not for %s", signed.Workload, key)
	}

	g.forget(now)
	if _, twice := g.used[signed.Nonce]; twice || expiry <= g.floor {
		return "", fmt.Errorf("this grant of operator %s was used before: grants are single-use", who.Name)
	}
	if len(g.used) >= grantsMax {
		return "", fmt.Errorf("this host allows %d grants within %v, and all are used: stop the script that uses them", grantsMax, grantLifetime)
	}

	g.used[signed.Nonce] = expiry

	return who.Name, nil
}

// save stores the used grants in the background.
func (g *grants) save(w *background.Writer) {
	text := g.encode()
	w.Put(g.path, func() error { return writeGrants(g.path, text) })
}

// writeGrants replaces the file, and reserves space behind its end. On a full disk it appends to the old file instead, because
// that is when an operator needs exec to save or to delete data.
func writeGrants(path string, text []byte) error {
	err := safepath.WriteFile(path, text, 0o600)
	isFull := errors.Is(err, unix.ENOSPC)
	if err != nil && !isFull {
		return err
	}

	file, openErr := os.OpenFile(path, os.O_RDWR, 0)
	if openErr != nil {
		return err
	}
	defer file.Close()

	if isFull {
		return appendGrants(file, text)
	}

	_ = unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, grantsFileMax) // otherwise only its last block has space
	return nil
}

// appendGrants adds the entries of text that a file lacks. The file keeps its old floor, and all the nonces above that.
func appendGrants(file *os.File, text []byte) error {
	stored, err := io.ReadAll(io.LimitReader(file, grantsFileMax+1))
	if err != nil {
		return err
	}

	old := &grants{used: map[[grant.NonceSize]byte]int64{}}
	if !old.parse(stored) {
		return unix.ENOSPC
	}

	var added []byte
	for entry := range slices.Chunk(text[8:], grantSize) {
		if _, isStored := old.used[[grant.NonceSize]byte(entry)]; !isStored {
			added = append(added, entry...)
		}
	}
	if len(stored)+len(added) > grantsFileMax {
		return unix.ENOSPC
	}

	if _, err := file.Write(added); err != nil {
		return err
	}
	return file.Sync()
}

func (g *grants) encode() []byte {
	text := binary.BigEndian.AppendUint64(nil, uint64(g.floor))
	for nonce, expiry := range g.used {
		text = binary.BigEndian.AppendUint64(append(text, nonce[:]...), uint64(expiry))
	}
	return text
}
