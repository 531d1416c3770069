package backup

import (
	"cmp"
	"errors"
	"net/url"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"colloid.net/internal/workload/syntax"
)

// Policy is the content of backup.policy. The unit runs only if it has a Destination.
type Policy struct {
	Destination string // a restic repository: s3:..., sftp:... or an absolute path
	Password    string

	S3KeyID, S3Secret, S3Region string
	SSHKey                      string // path of the private key
	SSHHostKey                  string // type and base64, as in known_hosts

	Every      time.Duration // from the start of one backup to the next
	CheckEvery time.Duration
	Keep       Retention
}

var defaultPolicy = Policy{
	Every: 24 * time.Hour, CheckEvery: 7 * 24 * time.Hour,
	Keep: Retention{All: 48 * time.Hour, Daily: 7, Weekly: 4, Monthly: 6},
}

// durationMax keeps sums of the policy's durations from overflowing.
const durationMax = 10 * 365 * 24 * time.Hour

// setting describes one statement of the policy.
type setting struct {
	usage string // one word for each argument
	set   func(p *Policy, arguments []string) bool
}

var settings = map[string]setting{
	"destination": {"REPOSITORY", func(p *Policy, a []string) bool { return setText(&p.Destination, a[0]) }},
	"password":    {"PASSWORD", func(p *Policy, a []string) bool { return setText(&p.Password, a[0]) }},
	"s3_key":      {"ID SECRET", func(p *Policy, a []string) bool { return setText(&p.S3KeyID, a[0]) && setText(&p.S3Secret, a[1]) }},
	"s3_region":   {"REGION", func(p *Policy, a []string) bool { return setText(&p.S3Region, a[0]) }},
	"ssh_key":     {"/PATH", func(p *Policy, a []string) bool { return setText(&p.SSHKey, a[0]) && plainPath.MatchString(a[0]) }},
	"ssh_host_key": {"TYPE BASE64", func(p *Policy, a []string) bool {
		return setText(&p.SSHHostKey, a[0]+" "+a[1]) && hostKey.MatchString(p.SSHHostKey)
	}},
	"every":        {"DURATION", func(p *Policy, a []string) bool { return setDuration(&p.Every, a[0]) }},
	"check_every":  {"DURATION", func(p *Policy, a []string) bool { return setDuration(&p.CheckEvery, a[0]) }},
	"keep_all":     {"DURATION", func(p *Policy, a []string) bool { return setDuration(&p.Keep.All, a[0]) }},
	"keep_daily":   {"NUMBER", func(p *Policy, a []string) bool { return setNumber(&p.Keep.Daily, a[0]) }},
	"keep_weekly":  {"NUMBER", func(p *Policy, a []string) bool { return setNumber(&p.Keep.Weekly, a[0]) }},
	"keep_monthly": {"NUMBER", func(p *Policy, a []string) bool { return setNumber(&p.Keep.Monthly, a[0]) }},
}

// These values become arguments of ssh or lines of its files.
var (
	plainPath = regexp.MustCompile(`^/[\w./@+-]+$`)
	hostKey   = regexp.MustCompile(`^[\w@.-]+ [A-Za-z0-9+/=]+$`)
	// sftpDestination has the user, host and port of sftp:USER@HOST:PATH or of sftp://USER@HOST[:PORT]/PATH.
	sftpDestination = regexp.MustCompile(`^sftp:(?:(\w[\w.-]*)@(\w[\w.-]*):|//(\w[\w.-]*)@(\w[\w.-]*|\[[\da-fA-F:.]+\])(?::(\d+))?/).`)
)

func setText(field *string, text string) bool {
	*field = text
	return text != "" && !strings.ContainsAny(text, "\x00\n")
}

func setDuration(field *time.Duration, text string) bool {
	var err error
	*field, err = time.ParseDuration(text)
	return err == nil && *field >= time.Second && *field <= durationMax
}

func setNumber(field *int, text string) bool {
	number, err := strconv.ParseUint(text, 10, 16)
	*field = int(number)
	return err == nil
}

// ParsePolicy parses backup.policy. name is for error messages, which never quote an argument, because they become alarms.
func ParsePolicy(name string, text []byte) (Policy, error) {
	statements, err := syntax.Parse(name, text)
	if problems, ok := errors.AsType[syntax.Errors](err); ok && len(problems) > 0 {
		return Policy{}, syntax.Errorf(problems[0].Position, `invalid syntax: put values with special characters in quotes`)
	} else if err != nil {
		return Policy{}, err
	}

	p := defaultPolicy
	seen := map[string]bool{}
	for _, s := range statements {
		known, exists := settings[s.Name]
		if !exists {
			return Policy{}, syntax.Errorf(s.Position, "unknown statement, expected destination, password, s3_key, s3_region, "+
				"ssh_key, ssh_host_key, every, check_every, keep_all, keep_daily, keep_weekly or keep_monthly")
		}

		var arguments []string
		for _, word := range s.Arguments {
			arguments = append(arguments, word.Text)
		}

		isWellFormed := !s.Block && len(arguments) == len(strings.Fields(known.usage))
		if seen[s.Name] || !isWellFormed || !known.set(&p, arguments) {
			return Policy{}, syntax.Errorf(s.Position, "expected one line `%s %s`%s", s.Name, known.usage, usageNotes[known.usage])
		}

		seen[s.Name] = true
	}

	if err := p.validate(); err != nil {
		return Policy{}, errors.New(name + ": " + err.Error())
	}

	return p, nil
}

var usageNotes = map[string]string{"DURATION": ", such as 30m or 168h"}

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
