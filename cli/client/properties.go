package client

import (
	"encoding/json"

	"github.com/spf13/cobra"
)

// Scope says which machine a command acts on.
type Scope int

const (
	// ScopeCluster commands work through any cell of the current context.
	ScopeCluster Scope = iota
	// ScopeCell commands change the cell that receives them, so they must not go to whichever cell of a context answers.
	ScopeCell
	// ScopeHost commands act on the machine that they run on, whatever the current context is.
	ScopeHost
)

// Properties are what a command declares about itself. The zero value suits most commands.
type Properties struct {
	Scope Scope
	// Immediate commands do not wait for their cell to sync, because they diagnose or repair a cell that cannot.
	Immediate bool
	// OwnView commands, when given no argument, show one cell's state without asking its peers. That is how an operator finds
	// out that two views differ.
	OwnView bool
	// KeepsDefinitions is set if the command changes no workload; see compose.Options.MaySkipSchema.
	KeepsDefinitions bool
	// Streams is set if the command has no -o json, because it passes on bytes in another format or runs until it is stopped.
	Streams bool
	// TakesWords is set if the command passes all arguments after the first to a workload. They may be empty.
	TakesWords bool
	// Effect is the result of a command that always does the same thing if it succeeds. An empty name stands for the first
	// argument. Other commands add to App.Result as they go.
	Effect *Object
}

const propertiesAnnotation = "properties"

// Annotations returns the properties as the value of [cobra.Command.Annotations].
func (p Properties) Annotations() map[string]string {
	encoded, _ := json.Marshal(p) // it has only strings, numbers and booleans
	return map[string]string{propertiesAnnotation: string(encoded)}
}

// PropertiesOf returns the properties that a command has declared.
func PropertiesOf(command *cobra.Command) (p Properties) {
	_ = json.Unmarshal([]byte(command.Annotations[propertiesAnnotation]), &p) // it fails only if there are none
	return p
}

// AllHostsFlag makes a command of ScopeHost act on every host of the selected context.
const AllHostsFlag = "all-hosts"
