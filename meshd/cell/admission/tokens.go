package admission

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/meshd/mesh/join"
	"colloid.net/meshd/mesh/seal"
)

// tokensMax limits the valid tokens, because a seed tries each one.
const tokensMax = 32

// tokens lists the valid tokens. The store holds only their IDs and lifetimes; the secrets derive from Key.
func (c *Controller) tokens() (list []api.JoinToken) {
	prefix := c.key(prefixToken)
	for _, name := range c.keys(prefix) {
		if windows := c.open(name); len(windows) > 0 && len(list) < tokensMax {
			list = append(list, describeToken(strings.TrimPrefix(name, prefix), windows[0]))
		}
	}
	return list
}

func describeToken(id string, w join.Window) api.JoinToken {
	if w.End == 0 {
		return api.JoinToken{ID: id}
	}
	return api.JoinToken{ID: id, Expires: time.Unix(w.End, 0).UTC()}
}

func (c *Controller) issued() (secrets []seal.Key) {
	for _, token := range c.tokens() {
		secrets = append(secrets, join.IssuedToken(c.Key(), token.ID))
	}
	return secrets
}

// createToken is plan for a new token that lasts for ttl, or without limit if ttl is 0.
func (c *Controller) createToken(ttl time.Duration) (key string, value []byte, answer api.AdmissionReply, err error) {
	if ttl != 0 && ttl < time.Second {
		return "", nil, answer, errors.New("want a lifetime of at least 1s, or 0 for no limit")
	}
	if len(c.tokens()) >= tokensMax {
		return "", nil, answer, fmt.Errorf("%d tokens are valid already: remove one with `colloid cluster token revoke`", tokensMax)
	}

	var random [6]byte
	c.options.Entropy(random[:])
	id, window := hex.EncodeToString(random[:]), join.NewWindow(c.options.Wall(), ttl, nil)
	answer.Token = api.FormatToken(join.IssuedToken(c.Key(), id))
	answer.Tokens = []api.JoinToken{describeToken(id, window)}
	return c.key(prefixToken) + id, join.AppendWindow(nil, window), answer, nil
}

func (c *Controller) findToken(id string) (key string, err error) {
	key = c.key(prefixToken) + id
	if _, found := c.host.Value(key); !found {
		return "", errors.New("no token has this ID: see `colloid cluster token ls`; `colloid cluster token rotate` replaces the default token")
	}
	return key, nil
}
