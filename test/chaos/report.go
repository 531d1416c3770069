package chaos

import (
	"crypto/ed25519"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"colloid.net/internal/canonjson"
	"colloid.net/test/cluster"
)

// Verdict is the outcome of a scenario or a check.
type Verdict string

// A scenario passes only if it ran to its end and every check passed.
const (
	Pass Verdict = "pass"
	Fail Verdict = "fail"
	Skip Verdict = "skip"
)

// Report is the signed record of a chaos run.
type Report struct {
	Started   string                       `json:"started"` // RFC 3339
	Machine   string                       `json:"machine"`
	Binaries  map[string]canonjson.Bytes32 `json:"binaries"` // SHA-256 by file name
	Results   []Result                     `json:"results"`
	Signer    canonjson.Bytes32            `json:"signer"` // Ed25519 public key
	Signature []byte                       `json:"signature,omitempty"`
}

// Result is the outcome of one scenario.
type Result struct {
	Scenario
	Verdict      Verdict          `json:"verdict"`
	Reason       string           `json:"reason,omitempty"` // why it was skipped or aborted
	Checks       []Check          `json:"checks,omitempty"`
	Measurements map[string]int64 `json:"measurements,omitempty"` // counts, or milliseconds if named *_ms
}

// Check is one observation that an invariant requires.
type Check struct {
	Name    string  `json:"name"`
	Verdict Verdict `json:"verdict"`
	Detail  string  `json:"detail,omitempty"`
}

// NewReport describes this machine and the binaries in a directory. It lists the scenarios as skipped, so that an
// interrupted run cannot be mistaken for a complete one.
func NewReport(binaries string, scenarios []Scenario) (*Report, error) {
	kernel, _ := os.ReadFile("/proc/sys/kernel/osrelease")
	r := &Report{Started: time.Now().UTC().Format(time.RFC3339), Binaries: map[string]canonjson.Bytes32{},
		Machine: fmt.Sprintf("Linux %s, %s, %d CPUs", strings.TrimSpace(string(kernel)), runtime.GOARCH, runtime.NumCPU())}
	for _, path := range slices.Concat(cluster.Appliance, programs) {
		binary, err := os.ReadFile(filepath.Join(binaries, filepath.Base(path)))
		if err != nil {
			return nil, fmt.Errorf(`%w; run "make lab" or set --bin`, err)
		}
		r.Binaries[filepath.Base(path)] = sha256.Sum256(binary)
	}

	for _, s := range scenarios {
		r.Results = append(r.Results, Result{Scenario: s, Verdict: Skip, Reason: "not run"})
	}

	return r, nil
}

// message returns the bytes that the signature covers.
func (r Report) message() ([]byte, error) {
	r.Signature = nil
	text, err := canonjson.Marshal(r)
	return append([]byte("colloid v1 chaos report\n"), text...), err
}

// Write signs the report and writes it as JSON.
func (r *Report) Write(path string, key ed25519.PrivateKey) error {
	r.Signer = canonjson.Bytes32(key.Public().(ed25519.PublicKey))
	message, err := r.message()
	if err != nil {
		return err
	}

	r.Signature = ed25519.Sign(key, message)
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}

	return os.WriteFile(path, append(text, '\n'), 0o644)
}

// Verify decodes a report and checks that signer, a public key in hexadecimal, signed all of it.
func Verify(text []byte, signer string) (*Report, error) {
	r := new(Report)
	if err := canonjson.Unmarshal(text, r); err != nil {
		return nil, err
	}
	if r.Signer.String() != signer {
		return nil, fmt.Errorf("the report names another signer, %s", r.Signer)
	}
	if message, err := r.message(); err != nil || !ed25519.Verify(r.Signer[:], message, r.Signature) {
		return nil, errors.New("invalid signature: the report was altered")
	}

	return r, nil
}

// LoadKey reads an Ed25519 key in PKCS #8 PEM format. It generates one if the file does not exist.
func LoadKey(path string) (ed25519.PrivateKey, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		_, key, _ := ed25519.GenerateKey(nil) // the default source cannot fail
		der, err := x509.MarshalPKCS8PrivateKey(key)
		return key, errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700),
			os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600))
	}

	if err != nil {
		return nil, err
	}

	if block, _ := pem.Decode(text); block != nil {
		parsed, _ := x509.ParsePKCS8PrivateKey(block.Bytes)
		if key, ok := parsed.(ed25519.PrivateKey); ok {
			return key, nil
		}
	}

	return nil, fmt.Errorf("%s is not an Ed25519 private key in PEM format", path)
}
