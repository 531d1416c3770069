// Package keytls provides mutual TLS 1.3 between Ed25519 keys. The X.509 certificates only carry the keys: the signed
// roster and admissions certify them, so there is no second authority to rotate and nothing expires.
package keytls

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net"
	"time"

	"colloid.net/internal/trust"
)

const dialTimeout = 3 * time.Second

// Config returns a client and server configuration that presents key and accepts the peers that allow approves.
func Config(key ed25519.PrivateKey, allow func(trust.Key) bool, protocols ...string) *tls.Config {
	template := &x509.Certificate{SerialNumber: big.NewInt(1)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		panic("keytls: " + err.Error()) // the template is constant
	}

	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: protocols, SessionTicketsDisabled: true,
		Certificates:       []tls.Certificate{{Certificate: [][]byte{certificate}, PrivateKey: key}},
		ClientAuth:         tls.RequireAnyClientCert,
		InsecureSkipVerify: true, // VerifyConnection replaces the chain and name checks
		VerifyConnection: func(state tls.ConnectionState) error {
			if peer := Peer(state); peer.IsZero() || !allow(peer) {
				return errors.New("the peer's key does not match the roster")
			}
			return nil
		},
	}
}

// Peer returns the key of the other side, or zero.
func Peer(state tls.ConnectionState) (peer trust.Key) {
	if len(state.PeerCertificates) > 0 {
		key, _ := state.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
		copy(peer[:], key)
	}
	return peer
}

// Dial connects to a member of the control plane and verifies its key. It times out after 3 s.
func Dial(ctx context.Context, key ed25519.PrivateKey, to trust.Operator, protocols ...string) (net.Conn, error) {
	dialer := tls.Dialer{
		NetDialer: &net.Dialer{Timeout: dialTimeout},
		Config:    Config(key, func(peer trust.Key) bool { return peer == to.Key }, protocols...),
	}
	return dialer.DialContext(ctx, "tcp", to.Address)
}
