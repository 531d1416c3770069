package packaging

import (
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"colloid.net/internal/testenv"
)

// These tests use stand-in packages. `make check-packages` and `make vm SUITE=install` test the real ones.

// prelude builds a signed release in dist, and defines run, which runs an install.sh with stand-ins for root and dpkg.
const prelude = `set -eu
source=$PWD
cd "$WORK"
mkdir dist bin
printf '#!/bin/sh\necho 0\n' >bin/id
cat >bin/dpkg <<'EOF'
#!/bin/sh
if [ "$1" = --compare-versions ]; then exec test "${2%%.*}" -ge "$4"; fi
shift 3
echo dpkg installed $(cat "$@")
EOF
printf '#!/bin/sh\necho "systemd (>= 249), e2fsprogs"\n' >bin/dpkg-deb
printf '#!/bin/sh\ncat "$WORK/$4.status"\n' >bin/dpkg-query
echo installed 249.11 >systemd.status
echo installed 1.47.0 >e2fsprogs.status
chmod +x bin/*
PATH=$WORK/bin:$PATH
package=dist/colloid_1.0.0_$ARCH.deb
echo daemons >$package
echo controld >dist/colloid-controld_1.0.0_$ARCH.deb
echo client >dist/colloid-cli_1.0.0_darwin-arm64
for name in release other; do ssh-keygen -q -t ed25519 -N '' -C "Anna's key" -f $name; done
"$source/sign" release dist >/dev/null
rehash() { (cd dist && sha256sum colloid* install.sh >SHA256SUMS); }
run() { sh "$@" deb; }
`

// runScript runs prelude and then script in the empty directory work.
func runScript(t *testing.T, work, script string, environment ...string) (output string, err error) {
	t.Helper()
	for _, program := range []string{"ssh-keygen", "curl"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skip("needs the packages openssh-client and curl")
		}
	}

	command := exec.CommandContext(t.Context(), "sh", "-c", prelude+script)
	command.Env = append(command.Environ(), "WORK="+work, "ARCH="+runtime.GOARCH, "no_proxy=*", "SSH_AUTH_SOCK=")
	command.Env = append(command.Env, environment...)
	text, err := command.CombinedOutput()
	return string(text), err
}

// serve serves a directory over HTTP and HTTPS, and returns the variables that name the servers and the certificate.
// Below /downgrade, the HTTPS server redirects to the HTTP server.
func serve(t *testing.T, directory string) (environment []string) {
	files := http.FileServer(http.Dir(directory))
	plain := httptest.NewServer(files)
	t.Cleanup(plain.Close)

	routes := http.NewServeMux()
	routes.Handle("/", files)
	routes.HandleFunc("/downgrade/{path...}", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, plain.URL+"/"+r.PathValue("path"), http.StatusFound)
	})
	secure := httptest.NewTLSServer(routes)
	t.Cleanup(secure.Close)

	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	return []string{"HTTP=" + plain.URL, "HTTPS=" + secure.URL, "CERTIFICATE=" + string(certificate)}
}

const trustServer = `echo "$CERTIFICATE" >ca.pem; export CURL_CA_BUNDLE=$WORK/ca.pem
`

func TestInstallAccepts(t *testing.T) {
	testenv.Full(t)
	for _, c := range []struct{ name, script, want string }{
		{"a directory", `run dist/install.sh dist`, `Good "colloid-release" signature`},
		{"HTTPS", `run dist/install.sh $HTTPS/dist/`, `Good "colloid-release" signature`},
		{"a pipe", `printf '#!/bin/sh\n' >bin/apt-get; chmod +x bin/apt-get
			"$source/sign" release dist $HTTPS/dist >/dev/null; curl -fsSL $HTTPS/dist/install.sh | sh`, `Good "colloid-release" signature`},
		{"a directory in place of the release's URL", `"$source/sign" release dist $HTTPS/gone; run dist/install.sh dist`, "Installed"},
		{"the user's key", `run "$source/install.sh" --key release.pub dist`, `Good "colloid-release" signature`},
		{"controld", `run dist/install.sh --key release.pub --controld dist`, "dpkg installed daemons controld"},
		{"an unsigned build", `rm dist/*.sig; run "$source/install.sh" dist`, "warning: no signature is verified"},
		{"a release that was signed again", `"$source/sign" other dist; run dist/install.sh --key other.pub dist`, "Installed"},
	} {
		t.Run(c.name, func(t *testing.T) {
			work := t.TempDir()
			output, err := runScript(t, work, trustServer+c.script, serve(t, work)...)
			if err != nil || !strings.Contains(output, "dpkg installed daemons") || !strings.Contains(output, c.want) {
				t.Errorf("want an installation and %q, got %v:\n%s", c.want, err, output)
			}
		})
	}
}

func TestInstallRefuses(t *testing.T) {
	testenv.Full(t)
	for _, c := range []struct{ name, script, want string }{
		{"a changed package", `echo evil >$package; run dist/install.sh dist`, "checksum mismatch"},
		{"a changed unsigned package", `echo evil >$package; run "$source/install.sh" dist`, "checksum mismatch"},
		{"changed checksums", `echo evil >$package; rehash; run dist/install.sh dist`, "no valid signature"},
		{"an older signed release", `mkdir old; echo flawed >old/colloid_0.9.0_$ARCH.deb; "$source/sign" release old
			run dist/install.sh $HTTPS/old`, "installs Colloid 1.0.0"},
		{"another signer", `cp dist/install.sh .; "$source/sign" other dist; run install.sh dist`, "no valid signature"},
		{"a signer other than the user's", `run dist/install.sh --key other.pub dist`, "no valid signature"},
		{"a signature for another purpose",
			`rm dist/*.sig; ssh-keygen -q -Y sign -f release -n git dist/SHA256SUMS; run dist/install.sh dist`, "no valid signature"},
		{"a missing signature", `rm dist/*.sig; run dist/install.sh dist`, "cannot fetch the signature"},
		{"a missing signature over HTTPS", `rm dist/*.sig; run dist/install.sh $HTTPS/dist`, "cannot fetch the signature"},
		{"an empty key file", `: >empty; run dist/install.sh --key empty dist`, "not an OpenSSH public key"},
		{"a missing key file", `run dist/install.sh --key missing dist`, "cannot read missing"},
		{"an option after the source", `sh "$source/install.sh" dist --key=other.pub`, "usage"},
		{"no source", `sh dist/install.sh`, "usage"},
		{"an old systemd", `echo installed 247.3 >systemd.status; run dist/install.sh dist`, "needs systemd >= 249"},
		{"a missing dependency", `rm e2fsprogs.status; run dist/install.sh dist`, "needs e2fsprogs"},
		{"a removed dependency", `echo config-files 1.47.0 >e2fsprogs.status; run dist/install.sh dist`, "needs e2fsprogs"},
		{"HTTP", `run dist/install.sh $HTTP/dist`, "use an https:// URL"},
		{"a redirect to HTTP", `run dist/install.sh $HTTPS/downgrade/dist`, "cannot fetch"},
	} {
		t.Run(c.name, func(t *testing.T) {
			work := t.TempDir()
			output, err := runScript(t, work, trustServer+c.script, serve(t, work)...)
			if err == nil || strings.Contains(output, "dpkg installed") || !strings.Contains(output, c.want) {
				t.Errorf("want a refusal with %q, got %v:\n%s", c.want, err, output)
			}
		})
	}
}

// verifyByHand holds the commands of docs/reference/cluster.md#verify-a-download.
const verifyByHand = `
echo "colloid $(cat release.pub)" >signers
cd dist
ssh-keygen -Y verify -f ../signers -I colloid -n colloid-release -s SHA256SUMS.sig <SHA256SUMS &&
	! sha256sum colloid* install.sh | grep -vxFf SHA256SUMS && echo verified
`

func TestSignatureCoversEveryFile(t *testing.T) {
	output, err := runScript(t, t.TempDir(), verifyByHand)
	if err != nil || !strings.Contains(output, "verified") {
		t.Errorf("want two packages, a client and install.sh verified, got %v:\n%s", err, output)
	}
}

func TestVerificationByHandFindsAnUnlistedFile(t *testing.T) {
	output, err := runScript(t, t.TempDir(), "mv $package dist/colloid_1.0.1_$ARCH.deb"+verifyByHand)
	if err == nil || strings.Contains(output, "verified") || !strings.Contains(output, "colloid_1.0.1") {
		t.Errorf("want the file named, got %v:\n%s", err, output)
	}
}

func TestInterruptedInstallLeavesNothing(t *testing.T) {
	output, err := runScript(t, t.TempDir(), `mkdir tmp
		printf '#!/bin/sh\nkill $PPID\n' >bin/ssh-keygen; chmod +x bin/ssh-keygen
		TMPDIR=$WORK/tmp sh dist/install.sh dist deb && exit 1
		rmdir tmp`)
	if err != nil {
		t.Errorf("want a failure and an empty temporary directory, got %v:\n%s", err, output)
	}
}

// The version is invalid, so that a release that passes the checks of Go and the URL builds nothing either.
func TestReleaseChecksGoAndTheURL(t *testing.T) {
	const script = `printf '#!/bin/sh\necho "$GO_VERSION"\n' >bin/go; chmod +x bin/go
		GO_VERSION=${GO_VERSION:-$(sed -n 's/^toolchain //p' "$source/../go.mod")} "$source/release" devel "$WORK/release" "$URL"`

	for _, c := range []struct{ goVersion, url, want string }{
		{"", "https://example.com/v1/", "not a release version"},
		{"go1.100.0", "https://[2001:db8::1]:8443/v1", "not a release version"},
		{"go1.27.4", "https://example.com", "go1.27.4 is not a release of Go"},
		{"go1.27rc1", "https://example.com", "go1.27rc1 is not a release of Go"},
		{"", "http://example.com", "not an https:// URL"},
		{"", "https://example.com/'$(reboot)'", "not an https:// URL"},
	} {
		output, err := runScript(t, t.TempDir(), script, "GO_VERSION="+c.goVersion, "URL="+c.url)
		if err == nil || !strings.Contains(output, c.want) {
			t.Errorf("%s %s: want %q, got %v:\n%s", c.goVersion, c.url, c.want, err, output)
		}
	}
}

func TestScriptsParse(t *testing.T) {
	for _, script := range []string{"build", "check", "check-go", "notices", "release", "repack", "version",
		"scripts/preinstall", "scripts/postinstall", "scripts/preremove", "scripts/postremove"} {
		if output, err := exec.Command("sh", "-n", script).CombinedOutput(); err != nil {
			t.Errorf("%s: %v: %s", script, err, output)
		}
	}
}

// strictRPM adds a real package to the release. It has no OpenPGP signature, and rpm demands one, as version 6 does by
// default. That rpm has its own database, and changes nothing else.
const strictRPM = `cat >spec <<EOF
Name: colloid
Version: 1.0.0
Release: 1
Summary: test
License: none
BuildArch: noarch
%description
%files
EOF
HOME=$WORK rpmbuild --quiet -bb spec
mv rpmbuild/RPMS/noarch/*.rpm ${package%deb}rpm
"$source/sign" release dist

real=$(command -v rpm)
cat >bin/rpm <<EOF
#!/bin/sh
exec $real --dbpath "$WORK/db" --justdb --define '_pkgverify_level all' "\$@"
EOF
chmod +x bin/rpm
`

func TestInstallWhereRPMDemandsSignatures(t *testing.T) {
	testenv.Full(t)
	if _, err := exec.LookPath("rpmbuild"); err != nil {
		t.Skip("needs the package rpm")
	}

	output, err := runScript(t, t.TempDir(), strictRPM+`
		if bin/rpm -U dist/*.rpm; then echo rpm demands no signature; exit 1; fi
		sh dist/install.sh dist rpm
		$real --dbpath "$WORK/db" -q colloid`)
	if err != nil || !strings.Contains(output, `Good "colloid-release" signature`) {
		t.Errorf("%v:\n%s", err, output)
	}
}
