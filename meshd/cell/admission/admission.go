// Package admission is the controller that decides which machines may join. It keeps the cluster's join window and
// approved codes in replicated keys, and serves the lock, unlock, token and approve commands.
package admission

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/seal"
	"colloid.net/meshd/mesh/wire"
	"colloid.net/meshd/store/crdt"
	"colloid.net/meshd/store/schema"
)

const (
	// ApprovalLifetime is how long an approved code can be used.
	ApprovalLifetime = 15 * time.Minute
	approvalsMax     = 256

	keySalt        = "salt"
	saltSize       = 16
	keyWindow      = "window"
	prefixApproval = "approved."
	prefixToken    = "token."
	// locked is the value that "colloid cluster lock" writes. Unlike a deletion, it overrides a concurrent unlock.
	locked = "locked"
)

// Options configure a Controller.
type Options struct {
	Host   controller.Host
	Secret func() seal.Key // returns the cluster's secret
	// Revocations returns a digest of the revocations in effect, or 0 if there are none.
	Revocations func() uint64
	// Member reports whether a cell is on the allow list.
	Member  func(wire.CellID) bool
	Entropy func([]byte)
	Wall    func() time.Time // time of day; expiry times must survive restarts and agree between cells
	Token   *seal.Key        // pre-generated token that this cell accepts; may be nil
}

// Controller reads its state from the store on demand.
type Controller struct {
	controller.Base
	options  Options
	host     controller.Host
	unsalted seal.Key       // random; see Key
	expired  map[string]int // by key; see expiredSweeps
}

// New returns a controller.
func New(options Options) *Controller { return &Controller{options: options, host: options.Host} }

// Registration connects the controller to a cell.
func (c *Controller) Registration() controller.Registration {
	return controller.Registration{
		Controller: c,
		Commands:   map[api.Code]controller.Command{api.CodeAdmission: c.command},
	}
}

// OpenFirstWindow opens the join window of a cluster that was just bootstrapped. Without networks it does nothing.
func (c *Controller) OpenFirstWindow(d time.Duration, from []netip.Prefix) {
	if d > 0 && len(from) > 0 {
		window := join.NewWindow(c.options.Wall(), d, from[:min(len(from), join.NetworksMax)])
		c.host.Publish(c.key(keyWindow), join.AppendWindow(nil, window))
	}
}

// Policy returns the rules for a join request from source.
func (c *Controller) Policy(source netip.Addr) join.Policy {
	policy := join.Policy{Key: c.Key(), Issued: c.issued, Open: c.OpenTo(source), Approved: c.approved}
	// A revoked cell may have had the same token file.
	if token := c.options.Token; token != nil && !join.IsIssued(*token) && c.options.Revocations() == 0 {
		policy.Token = token
	}
	return policy
}

// Key returns the key from which tokens and approval codes derive. A revoked cell knows the cluster's secret, so after a
// revocation the key also depends on a salt in the store, which that cell can no longer read. Until a member has
// written the salt, the key is a random one that matches no token.
func (c *Controller) Key() seal.Key {
	if salt := c.salt(); salt != nil {
		return seal.Derive(c.options.Secret(), "colloid v1 join salt "+string(salt))
	}
	if c.options.Revocations() == 0 {
		return c.options.Secret()
	}
	if c.unsalted.IsZero() {
		c.options.Entropy(c.unsalted[:])
	}

	return c.unsalted
}

// salt returns the greatest salt that a member has written, or nil.
func (c *Controller) salt() (salt []byte) {
	register, found := c.host.Store().Get([]byte(c.generation() + keySalt))
	if !found {
		return nil
	}

	for raw := register.Entries(); len(raw) > 0; {
		dot, value, rest, _ := wire.NextEntry(raw)
		if len(value) == saltSize && c.options.Member(dot.Actor) && bytes.Compare(value, salt) > 0 {
			salt = value
		}
		raw = rest
	}

	return salt
}

func (c *Controller) newSalt() []byte {
	salt := make([]byte, saltSize)
	c.options.Entropy(salt)
	return salt
}

// EnsureSalt writes the salt that Key needs after a revocation, unless a member has done so.
func (c *Controller) EnsureSalt() {
	if c.options.Revocations() != 0 && c.salt() == nil {
		c.host.Publish(c.generation()+keySalt, c.newSalt())
	}
}

// generation returns the prefix of the keys that are valid. It changes unpredictably with each revocation, which
// invalidates all windows, approvals and tokens, including those that a revoked cell planted in advance.
func (c *Controller) generation() string {
	if digest := c.options.Revocations(); digest != 0 {
		return fmt.Sprintf("%s%016x.", schema.PrefixJoin, digest)
	}
	return schema.PrefixJoin
}

// key returns the full name of a window, or the prefix of approvals or tokens. Those also depend on the salt.
func (c *Controller) key(name string) string {
	if name != keyWindow && c.salt() != nil {
		return fmt.Sprintf("%s%016x.%s", c.generation(), seal.ClusterID(c.Key()), name)
	}
	return c.generation() + name
}

// OpenTo reports whether the join window admits source. If windows were written concurrently, all must admit it.
func (c *Controller) OpenTo(source netip.Addr) bool {
	windows := c.open(c.key(keyWindow))
	return len(windows) > 0 && !slices.ContainsFunc(windows, func(w join.Window) bool { return !w.Covers(source) })
}

func (c *Controller) approved(code join.Code) bool {
	return len(c.open(c.key(prefixApproval)+code.String())) > 0
}

// open returns the concurrent values of a key, or nil unless all of them are open windows. Deletions and the values of
// cells that are not members do not count. The value "locked" is not a window, so a lock overrides a concurrent unlock.
func (c *Controller) open(key string) []join.Window {
	register, found := c.host.Store().Get([]byte(key))
	if !found {
		return nil
	}

	var windows []join.Window
	for raw := register.Entries(); len(raw) > 0; {
		dot, value, rest, ok := wire.NextEntry(raw)
		raw = rest
		deleted := ok && len(value) == 0
		if deleted || !c.options.Member(dot.Actor) {
			continue
		}

		window, err := join.ParseWindow(value)
		if err != nil || !window.Open(c.options.Wall()) {
			return nil
		}

		windows = append(windows, window)
	}

	return windows
}

// keys returns the sorted names of the keys that have a prefix and are not deleted.
func (c *Controller) keys(prefix string) (names []string) {
	c.host.Store().Walk(prefix, func(r crdt.Register) bool {
		if !r.Absent() {
			names = append(names, string(r.Name()))
		}
		return true
	})
	slices.Sort(names)
	return names
}

// expiredSweeps is how many sweeps in a row, a minute apart, must find a key expired before it is deleted. A clock that is
// ahead for a short time would otherwise destroy every token that has a lifetime.
const expiredSweeps = 15

// Sweep deletes expired windows, tokens and approvals, so that setting a clock back cannot revive them. A key must
// stay expired for expiredSweeps sweeps in a row, in case the clock is ahead.
func (c *Controller) Sweep() {
	c.EnsureSalt()
	expired := map[string]int{} // rebuilt each time, so that a key that is valid again starts from zero
	for _, name := range c.keys(schema.PrefixJoin) {
		value, _ := c.host.Value(name)
		window, err := join.ParseWindow(value)
		hasLifetime := err == nil && !strings.HasSuffix(name, keySalt) && window.End != 0
		if !hasLifetime || window.End > c.options.Wall().Unix() {
			continue
		}

		expired[name] = c.expired[name] + 1
		if expired[name] >= expiredSweeps {
			c.host.Publish(name, nil)
		}
	}

	c.expired = expired
}

// Status reports the join window, with a warning if it has no time limit or admits every address. A booting cell
// reports "locked" even during a window, because it answers no join requests.
func (c *Controller) Status(status *api.Status) {
	status.Cell.Join = "locked"
	windows := c.open(c.key(keyWindow))
	if len(windows) == 0 || c.host.Self().Booting {
		return
	}

	// Concurrent windows must all admit a joiner, so the first one never understates who can join.
	w := windows[0]
	status.Cell.Join, status.Cell.JoinWindow = "open", c.describe(w)
	if w.End == 0 || len(w.From) == 0 {
		status.Raise(api.AlarmJoinOpen.Warning("joining is open to "+c.describe(w),
			"Any machine that joins can read secrets and run workloads. "+
				"To require a token again, run `colloid cluster lock`.").Everywhere())
	}
}

func (c *Controller) describe(w join.Window) string {
	var networks []string
	for _, network := range w.From {
		networks = append(networks, network.String())
	}

	text := cmp.Or(strings.Join(networks, ", "), "any address")
	if w.End == 0 {
		return text + " with no time limit"
	}

	return fmt.Sprintf("%s for %v", text, time.Duration(w.End-c.options.Wall().Unix())*time.Second)
}

// command serves lock, unlock, token and approve. A request that only reads is answered even while the cell boots.
func (c *Controller) command(payload []byte, reply func(controller.Response)) {
	var request api.AdmissionRequest
	if err := json.Unmarshal(payload, &request); err != nil {
		reply(controller.Failure(api.ErrorInvalid, "malformed admission request"))
		return
	}

	c.EnsureSalt()
	key, value, answer, err := c.plan(request)
	switch {
	case err != nil:
		reply(controller.Failure(api.ErrorInvalid, err.Error()))
	case key == "":
		reply(controller.JSON(answer))
	case c.host.Self().Booting:
		reply(controller.Syncing())
	default:
		c.host.Write(key, value, func(err error) {
			if err != nil {
				reply(controller.Failure(api.ErrorIO, "not stored: "+err.Error()))
				return
			}

			// The answer stays out of the log, because it may have a join token.
			c.host.Log(controller.LevelInfo, "changing who may join", "command", request.Action)
			reply(controller.JSON(answer))
		})
	}
}

// plan validates a request and returns the write that it needs, if any, and the reply.
func (c *Controller) plan(r api.AdmissionRequest) (key string, value []byte, answer api.AdmissionReply, err error) {
	token := api.AdmissionReply{Token: api.FormatToken(join.Token(c.Key()))}
	switch r.Action {
	case api.AdmissionToken:
		return "", nil, token, nil
	case api.AdmissionCreateToken:
		return c.createToken(r.For)
	case api.AdmissionListTokens:
		return "", nil, api.AdmissionReply{Tokens: c.tokens()}, nil
	case api.AdmissionRevokeToken:
		key, err = c.findToken(r.Code)
		return key, nil, answer, err
	case api.AdmissionRotateTokens:
		// All tokens and approval codes derive from the salt.
		return c.generation() + keySalt, c.newSalt(), answer, nil
	case api.AdmissionLock:
		return c.key(keyWindow), []byte(locked), token, nil
	case api.AdmissionUnlock:
		if r.For < 0 || len(r.From) > join.NetworksMax || slices.Contains(r.From, netip.Prefix{}) {
			return "", nil, answer, fmt.Errorf("want a positive duration and at most %d networks", join.NetworksMax)
		}
		window := join.NewWindow(c.options.Wall(), r.For, r.From)
		return c.key(keyWindow), join.AppendWindow(nil, window), api.AdmissionReply{Window: c.describe(window)}, nil
	case api.AdmissionApprove:
		code, err := join.ParseCode(r.Code)
		switch {
		case err != nil:
		case !code.Matches(c.Key()):
			err = errors.New("the code is mistyped or is for another cluster: check it and the address given to connect")
		case len(c.keys(c.key(prefixApproval))) >= approvalsMax:
			err = fmt.Errorf("%d approvals are outstanding: wait for them to expire, or use a join token", approvalsMax)
		}

		window := join.NewWindow(c.options.Wall(), ApprovalLifetime, nil)
		return c.key(prefixApproval) + code.String(), join.AppendWindow(nil, window), answer, err
	}

	return "", nil, answer, fmt.Errorf("unknown admission action %.20q", r.Action)
}
