package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The key of the bucket that StartBucketWitness provides.
const (
	witnessKeyID  = "witness"
	witnessSecret = "secret-of-the-witness"
)

// Witness is a server at the operator's address that decides between two hosts. It stops when its cluster is closed.
type Witness struct {
	URL    string
	Secret string // the token, or the bucket's secret key

	cluster     *Cluster
	directory   string
	command     []string
	environment []string
	isReady     func(context.Context) error
}

func (c *Cluster) witnessDirectory() string { return filepath.Join(c.Directory, "witnesses") }

// StartWitness runs Colloid's own server. Options.Helpers must include blockd.
func (c *Cluster) StartWitness(ctx context.Context) (*Witness, error) {
	return c.startWitness(ctx, c.Program("blockd"))
}

// StartWitness runs Colloid's own server on the laptop.
func (s *Hosts) StartWitness(ctx context.Context) (*Witness, error) {
	program, err := filepath.Abs(filepath.Join(s.record.Options.Binaries, "blockd"))
	if err != nil {
		return nil, err
	}
	return s.startWitness(ctx, program)
}

func (c *Cluster) startWitness(ctx context.Context, blockd string) (*Witness, error) {
	address := net.JoinHostPort(c.Operator().String(), "12424")
	w := &Witness{URL: "https://" + address, cluster: c, directory: filepath.Join(c.witnessDirectory(), "server")}
	w.command = []string{blockd, "witness", "--listen", address, "--directory", w.directory}
	w.isReady = func(ctx context.Context) error {
		conn, err := c.Dial(ctx, "tcp", address)
		if err != nil {
			return err
		}
		defer conn.Close()

		token, err := os.ReadFile(filepath.Join(w.directory, "token"))
		w.Secret = strings.TrimSpace(string(token))
		return err
	}

	if err := os.MkdirAll(w.directory, 0o700); err != nil {
		return nil, err
	}
	return w, w.Start(ctx)
}

// StartBucketWitness runs the MinIO server at a path, with one bucket.
func (c *Cluster) StartBucketWitness(ctx context.Context, minio string) (*Witness, error) {
	address := net.JoinHostPort(c.Operator().String(), "9001")
	w := &Witness{URL: "s3:http://" + address + "/witness/shop", Secret: witnessSecret, cluster: c,
		directory: filepath.Join(c.witnessDirectory(), "minio")}
	w.command = []string{minio, "server", "--address", address, "data"}
	w.environment = []string{"HOME=" + w.directory, "MINIO_ROOT_USER=" + witnessKeyID, "MINIO_ROOT_PASSWORD=" + witnessSecret,
		"MINIO_UPDATE=off", "MINIO_BROWSER=off"}
	w.isReady = func(context.Context) error {
		response, err := c.HTTP(5 * time.Second).Get("http://" + address + "/minio/health/cluster")
		if err != nil {
			return err
		}
		defer response.Body.Close()

		if response.StatusCode != http.StatusOK {
			return fmt.Errorf("status %s", response.Status)
		}
		return nil
	}

	if err := os.MkdirAll(filepath.Join(w.directory, "data", "witness"), 0o700); err != nil {
		return nil, err
	}
	return w, w.Start(ctx)
}

func (w *Witness) isBucket() bool { return strings.HasPrefix(w.URL, "s3:") }

// Policy returns the policy of blockd that names the witness.
func (w *Witness) Policy() string {
	if w.isBucket() {
		return fmt.Sprintf("witness %s { s3_key %s %s }\n", w.URL, witnessKeyID, w.Secret)
	}
	return fmt.Sprintf("witness %s { token %s }\n", w.URL, w.Secret)
}

// Configure writes that policy on all cells.
func (w *Witness) Configure() (err error) {
	for cell := range w.cluster.Cells {
		err = cmp.Or(err, w.cluster.WriteHelperPolicy(cell, "blockd", w.Policy()))
	}
	return err
}

// SetCommand returns the shell command with which an operator gives the witness to the hosts.
func (w *Witness) SetCommand() string {
	command := fmt.Sprintf("echo %s | colloid cluster witness set %s", w.Secret, w.URL)
	if w.isBucket() {
		command += " --access-key " + witnessKeyID
	}
	return command
}

// Start runs the server after Kill, and waits until it answers.
func (w *Witness) Start(ctx context.Context) error {
	server := exec.Command(w.command[0], w.command[1:]...)
	server.Dir = w.directory // which marks the process
	server.Env = w.environment
	server.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := w.cluster.AtOperator(server.Start); err != nil {
		return err
	}

	go func() { _ = server.Wait() }() // it ends by being killed
	return WaitFor(ctx, time.Minute, "the witness", w.isReady)
}

// Kill ends the server, and keeps its files.
func (w *Witness) Kill() error { return membership{directory: w.directory}.killAll() }

// Pause makes the server hang. It still accepts connections.
func (w *Witness) Pause() { membership{directory: w.directory}.signalAll(unix.SIGSTOP) }

// Resume undoes Pause.
func (w *Witness) Resume() { membership{directory: w.directory}.signalAll(unix.SIGCONT) }

// InstallWitness runs the package's witness on a host outside the cluster. release is a directory on the laptop.
func (h *Host) InstallWitness(ctx context.Context, release string) error {
	const script = `tar -C "$2/" -cf - . | ssh "root@$1" 'set -e; cd "$(mktemp -d)"; tar -xf -; sh install.sh .
		systemctl disable --now colloid.target; systemctl enable --now colloid-witness; sync -f /'`

	result, err := h.set.Shell(ctx, script, h.Name, release)
	if err == nil && result.Exit != 0 {
		err = fmt.Errorf("install the witness on %s: %s", h.Name, result.Errors)
	}
	return err
}

// WitnessCommand is like Witness.SetCommand, for the witness of InstallWitness.
func (h *Host) WitnessCommand() string {
	return fmt.Sprintf("ssh root@%s cat /var/lib/colloid-witness/token | colloid cluster witness set https://%s", h.Name, h.Address)
}
