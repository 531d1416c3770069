package chaos

import (
	"fmt"
	"strings"
)

// operator is someone who deploys the shop. All use one source directory, but each has their own keys and contexts.
type operator string

const (
	owner     operator = "" // has set up the cluster
	colleague operator = "bob"
	pipeline  operator = "ci" // has only a deploy key
)

var operators = []operator{owner, colleague, pipeline}

// runs returns a script that runs a command as the operator.
func (o operator) runs(command string) string {
	if o == owner {
		return command
	}
	return fmt.Sprintf(". %s/profile; %s", o, command)
}

// ownSSHScript gives the operator $1 an SSH key of its own, and an ssh that uses no other.
const ownSSHScript = `ssh-keygen -q -t ed25519 -N '' -f "$1/id"
sed "s|/id$|/$1/id|" ssh_config >"$1/ssh_config"
sed "s|/ssh_config|/$1/ssh_config|" bin/ssh >"$1/bin/ssh"
chmod +x "$1/bin/ssh"`

// addTeam follows the guide to running a cluster as a team.
func (y *year) addTeam() {
	y.operate(fmt.Sprintf("colloid trust add %s %s --role admin", colleague, y.generateKey(colleague)))

	key := y.generateKey(pipeline)
	y.prepare(ownSSHScript, string(pipeline))
	y.operate(fmt.Sprintf("colloid trust add %s %s --prefix shop- --host shop.example.com --host files.example.com "+
		"--host wiki.example.com --prefix preview- --copy shop --host shop.preview.test --host files.preview.test "+
		"--host wiki.preview.test --ssh-key ci/id.pub", pipeline, key))

	y.shareClusterFile()
}

// generateKey creates an operator's profile, and returns their public key.
func (y *year) generateKey(o operator) string {
	y.prepare(`mkdir -p "$1/bin"; echo "export USER=$1 XDG_CONFIG_HOME=$PWD/$1 PATH=$PWD/$1/bin:$PATH" >"$1/profile"`, string(o))

	statement := strings.Fields(y.prepare(o.runs("colloid trust operator keygen")))
	y.must(expect(len(statement) >= 3, "colloid trust operator keygen printed %q", statement))
	return statement[2]
}

// shareClusterFile lets the other operators take the hosts from the cluster file.
func (y *year) shareClusterFile() {
	y.operate(colleague.runs("colloid context set default"))
	y.operate(pipeline.runs("colloid context set default"))
}

// anyOperator picks the operator for one command. The owner does everything before the first event.
func (y *year) anyOperator() operator {
	if y.random == nil {
		return owner
	}
	return operators[y.random.IntN(len(operators))]
}
