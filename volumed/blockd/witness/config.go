// Package witness keeps the tickets that decide which of a volume's two replicas may go on alone.
//
// A witness is an S3 bucket with conditional writes, or a [Server]. It stores one object for each ticket, and needs only GET,
// PUT with If-Match, and DELETE. It learns nothing but random numbers. docs/design/casting-vote.md describes the protocol.
package witness

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"net"
	"net/url"
	"strings"

	"colloid.net/internal/lazy"
	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/trust"
	"colloid.net/internal/trust/keytls"
	"colloid.net/internal/workload/syntax"
)

// PortDefault is the TCP port of a Server.
const PortDefault = "12424"

// bucketPrefix begins the URL of an S3 bucket, as it does for the destination of backups.
const bucketPrefix = "s3:"

var (
	tokenPattern  = lazy.Regexp(`^[A-Z2-7]{26,64}$`) // see crypto/rand.Text
	regionPattern = lazy.Regexp(`^[\w-]{1,64}$`)
	urlPattern    = lazy.Regexp(`^(s3:https?|https)://[\w.:\[\]-]{1,200}(/\w[\w.-]{0,99}){0,8}$`)
)

// Config is the address of a witness, with its credentials. The zero value stands for no witness.
type Config struct {
	URL   string // https://HOST:PORT for a Server, or s3:https://HOST/BUCKET/PREFIX
	Token string // of a Server

	AccessKey, SecretKey, Region string // of a bucket
}

// Set reads a statement of blockd's policy, in one of these forms:
//
//	witness https://HOST[:PORT] { token TOKEN }
//	witness s3:https://HOST/BUCKET[/PREFIX] { s3_key ID SECRET; s3_region REGION }
func (c *Config) Set(s *syntax.Statement) error {
	if len(s.Arguments) != 1 {
		return errors.New("expected one URL, and a block with the credentials")
	}
	if err := c.setURL(strings.TrimSuffix(s.Arguments[0].Text, "/")); err != nil {
		return err
	}

	keywords := keyword.Table{Secret: true}
	if c.isBucket() {
		keywords.Text("s3_region", &c.Region, regionPattern().MatchString, "a region such as eu-central-1")
		keywords.Words("s3_key", c.setKey)
	} else {
		keywords.Text("token", &c.Token, tokenPattern().MatchString, "the content of "+DirectoryDefault+"/token on the witness")
	}
	if err := keywords.Apply(s.Body).Err(); err != nil {
		return err
	}

	return keyword.Expect(c.Token != "" || c.SecretKey != "", "a token, or an s3_key for a bucket")
}

func (c *Config) setURL(text string) error {
	c.URL = text
	address, err := url.Parse(c.endpoint())
	isValid := err == nil && urlPattern().MatchString(text) && address.Hostname() != ""
	if !isValid || (address.Path != "") != c.isBucket() {
		return errors.New("expected https://HOST[:PORT] for Colloid's server, or s3:https://HOST/BUCKET[/PREFIX]")
	}

	if !c.isBucket() && address.Port() == "" {
		c.URL = "https://" + net.JoinHostPort(address.Hostname(), PortDefault)
	}
	return nil
}

func (c *Config) setKey(words []string) error {
	if len(words) != 2 {
		return errors.New("expected the ID of an access key, and its secret")
	}

	c.AccessKey = words[0]
	c.SecretKey = words[1]
	return nil
}

func (c Config) isBucket() bool { return strings.HasPrefix(c.URL, bucketPrefix) }

func (c Config) endpoint() string { return strings.TrimPrefix(c.URL, bucketPrefix) }

// ID returns the number by which tickets name the witness, or 0 for none. A bucket keeps its ID when its key changes. A Server
// with a new token is another witness, because it has lost its directory.
func (c Config) ID() uint64 {
	if c.URL == "" {
		return 0
	}

	sum := sha256.Sum256([]byte("colloid v1 witness id " + c.URL + " " + c.Token))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

var errWrongToken = errors.New("the server does not have this token")

// tlsConfig authenticates the two ends of a connection to a Server. Both keys derive from the token, so the server needs no
// name, no certificate authority and no correct clock.
func tlsConfig(token, ownRole, peerRole string) *tls.Config {
	keyOf := func(role string) ed25519.PrivateKey {
		seed := sha256.Sum256([]byte("colloid v1 witness " + role + " " + token))
		return ed25519.NewKeyFromSeed(seed[:])
	}

	peer := trust.Key(keyOf(peerRole).Public().(ed25519.PublicKey))
	config := keytls.Config(keyOf(ownRole), nil)
	config.VerifyConnection = func(state tls.ConnectionState) error {
		if keytls.Peer(state) != peer {
			return errWrongToken
		}
		return nil
	}
	return config
}
