package backup

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/secret"
)

// Policy is the content of backup.policy. The unit runs only if it has a Destination.
type Policy struct {
	Destination string // a restic repository: s3:..., sftp:... or an absolute path
	Password    secret.Text

	S3KeyID, S3Region string
	S3Secret          secret.Text
	SSHKey            string // path of the private key
	SSHHostKey        string // type and base64, as in known_hosts

	Every       time.Duration // backups begin at the multiples of this on the clock
	CheckEvery  time.Duration
	VerifyEvery time.Duration // 0 for never
	Keep        Retention
}

// hasSameRepository reports whether two policies differ at most in their intervals and their retention.
func (p Policy) hasSameRepository(other Policy) bool {
	p.Every, p.CheckEvery, p.VerifyEvery, p.Keep = other.Every, other.CheckEvery, other.VerifyEvery, other.Keep
	return p == other
}

var defaultPolicy = Policy{
	Every: 5 * time.Minute, CheckEvery: 7 * 24 * time.Hour, VerifyEvery: 30 * 24 * time.Hour,
	Keep: Retention{All: 48 * time.Hour, Daily: 7, Weekly: 4, Monthly: 6},
}

// durationMax keeps sums of the policy's durations from overflowing.
const durationMax = 10 * 365 * 24 * time.Hour

// These values become arguments of ssh or lines of its files.
var (
	plainPath = regexp.MustCompile(`^/[\w./@+-]+$`)
	hostKey   = regexp.MustCompile(`^[\w@.-]+ [A-Za-z0-9+/=]+$`)
	// sftpDestination has the user, host and port of sftp:USER@HOST:PATH or of sftp://USER@HOST[:PORT]/PATH.
	sftpDestination = regexp.MustCompile(`^sftp:(?:(\w[\w.-]*)@(\w[\w.-]*):|//(\w[\w.-]*)@(\w[\w.-]*|\[[\da-fA-F:.]+\])(?::(\d+))?/).`)
)

func isOneLine(text string) bool { return text != "" && !strings.ContainsAny(text, "\x00\n") }

func (p *Policy) setS3Key(words []string) error {
	if len(words) != 2 || !isOneLine(words[0]) || !isOneLine(words[1]) {
		return errors.New("expected an ID and a secret")
	}
	p.S3KeyID, p.S3Secret = words[0], secret.Text(words[1])
	return nil
}

func (p *Policy) setHostKey(words []string) error {
	p.SSHHostKey = strings.Join(words, " ")
	return keyword.Expect(hostKey.MatchString(p.SSHHostKey), "a type and a key in base64, as in known_hosts")
}

// ParsePolicy parses backup.policy. name is for error messages, which never quote an argument, because they become alarms.
func ParsePolicy(name string, text []byte) (Policy, error) {
	p := defaultPolicy

	keywords := keyword.Table{Secret: true}
	keywords.Text("destination", &p.Destination, isOneLine, "a restic repository")
	keywords.Password("password", &p.Password, isOneLine, "one line of text")
	keywords.Words("s3_key", p.setS3Key)
	keywords.Text("s3_region", &p.S3Region, isOneLine, "the name of a region")
	keywords.Text("ssh_key", &p.SSHKey, plainPath.MatchString, "an absolute path without special characters")
	keywords.Words("ssh_host_key", p.setHostKey)
	keywords.Duration("every", &p.Every, time.Second, durationMax)
	keywords.Duration("check_every", &p.CheckEvery, time.Second, durationMax)
	keywords.Duration("verify_every", &p.VerifyEvery, 0, durationMax)
	keywords.Duration("keep_all", &p.Keep.All, time.Second, durationMax)
	keyword.Number(&keywords, "keep_daily", &p.Keep.Daily, 0, math.MaxUint16)
	keyword.Number(&keywords, "keep_weekly", &p.Keep.Weekly, 0, math.MaxUint16)
	keyword.Number(&keywords, "keep_monthly", &p.Keep.Monthly, 0, math.MaxUint16)

	if err := keywords.Parse(name, text); err != nil {
		return Policy{}, err
	}
	if err := p.validate(); err != nil {
		return Policy{}, fmt.Errorf("%s: %w", name, err)
	}

	return p, nil
}

func (p Policy) isS3() bool   { return strings.HasPrefix(p.Destination, "s3:") }
func (p Policy) isSFTP() bool { return strings.HasPrefix(p.Destination, "sftp:") }

func (p Policy) validate() error {
	usesS3 := p.S3KeyID != "" || p.S3Region != ""
	usesSSH := p.SSHKey != "" || p.SSHHostKey != ""
	switch {
	case p.Destination == "": // removing this one line turns backups off
		return nil
	case !p.isS3() && !p.isSFTP() && !filepath.IsAbs(p.Destination):
		return errors.New("the destination must begin with s3:, sftp: or /")
	case p.Password == "":
		return errors.New("a destination needs a password, with which restic encrypts the backups")
	case usesS3 && !p.isS3():
		return errors.New("s3_key and s3_region need an S3 destination")
	case usesSSH && !p.isSFTP():
		return errors.New("ssh_key and ssh_host_key need an SFTP destination")
	case p.isS3() && !isS3Location(strings.TrimPrefix(p.Destination, "s3:")):
		return errors.New("expected a destination such as s3:https://HOST/BUCKET/PATH, with its credentials in s3_key")
	case p.isSFTP() && !sftpDestination.MatchString(p.Destination):
		return errors.New("expected a destination such as sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH")
	case p.isSFTP() && (p.SSHKey == "" || p.SSHHostKey == ""):
		return errors.New("an SFTP destination needs ssh_key and ssh_host_key")
	}

	return nil
}

// isS3Location refuses credentials in the URL, because every member of the cluster sees the destination.
func isS3Location(text string) bool {
	if !strings.Contains(text, "://") {
		text = "https://" + text
	}
	u, err := url.Parse(text)
	return err == nil && u.User == nil && u.RawQuery == "" && u.Host != "" && strings.Trim(u.Path, "/") != ""
}

// sshTarget returns the parts of an SFTP destination.
func (p Policy) sshTarget() (user, host, port string) {
	m := sftpDestination.FindStringSubmatch(p.Destination)
	return m[1] + m[3], strings.Trim(m[2]+m[4], "[]"), cmp.Or(m[5], "22")
}

// CheckPolicy is like ParsePolicy, but also fails if the host lacks a program that the destination needs.
func CheckPolicy(name string, text []byte) (Policy, error) {
	p, err := ParsePolicy(name, text)
	if err != nil || p.Destination == "" {
		return p, err
	}

	_, err = findProgram("restic", "restic")
	if err == nil && p.isSFTP() {
		_, err = findProgram("ssh", "openssh-client")
	}

	return p, err
}
