package plan

import (
	"fmt"
	"strings"

	"colloid.net/cli/accept"
	"colloid.net/internal/workload"
)

// Level is the effect of a finding on a command.
type Level int

// The levels of a finding.
const (
	LevelNote   Level = iota // print it
	LevelAsk                 // print it, and ask for confirmation
	LevelRefuse              // write nothing
)

// Code identifies a kind of finding.
type Code string

// Codes of the findings about a goal that cannot be carried out as it is.
const (
	CodeInvalid      Code = "invalid"       // a definition or an edit has no valid result
	CodeConflict     Code = "conflict"      // the workload has concurrent values, or has changed since it was shown
	CodeNameTaken    Code = "name-taken"    // a workload of another kind has the name
	CodeOtherProject Code = "other-project" // the workload belongs to another project
	CodeUnsigned     Code = "unsigned"      // the change would sign a value that no operator has signed
	CodeRestoring    Code = "restoring"     // a restore holds the workload
	CodeStalled      Code = "stalled"       // new instances would run a version that has failed
	CodeFailedImage  Code = "failed-image"  // an image has been rolled back, or has failed a rehearsal
	CodeWouldWait    Code = "would-wait"    // new instances would wait for a dependency that needs an operator
)

// Codes of the findings that protect data.
const (
	CodeMountChanged     Code = "mount-changed"     // a volume leaves its path
	CodeVolumeRemoved    Code = "volume-removed"    // a service deliberately gives up a volume
	CodeVolumeDropped    Code = "volume-dropped"    // another mount hides the volume for an image's VOLUME
	CodeVolumeScaled     Code = "volume-scaled"     // a service with such a volume gets further containers
	CodeVolumeMissing    Code = "volume-missing"    // an external volume does not exist
	CodeOldFiles         Code = "old-files"         // an anonymous volume hides files of a new image
	CodeEditDiscarded    Code = "edit-discarded"    // a file replaces the edits on a host
	CodeDataHidden       Code = "data-hidden"       // a new volume covers an anonymous one
	CodeDataLeft         Code = "data-left"         // a service may move away from its anonymous volumes
	CodeHostChanged      Code = "host-changed"      // a path is mounted from another host
	CodeHostReplaced     Code = "host-replaced"     // another project knows a path from an earlier installation of its host
	CodeFileReplaced     Code = "file-replaced"     // a directory takes the place of a file
	CodeUnreadGroup      Code = "unread-group"      // a new volume may have its data elsewhere
	CodeResourceTaken    Code = "resource-taken"    // another project has come to use a volume or a network of an earlier release
	CodeSameName         Code = "same-name"         // another project spells the name of a volume or a network differently
	CodeSecondWriter     Code = "second-writer"     // a one-off job runs a service's program on its data
	CodeOrphanWrites     Code = "orphan-writes"     // a renamed service still runs under its old name
	CodeImportInUse      Code = "import-in-use"     // a service writes to a path that is being imported
	CodeFailoverLost     Code = "failover-lost"     // a synchronous volume stops failing over
	CodeUnfinishedUpdate Code = "unfinished-update" // a stop ends the last instances of the old version
)

// Codes of the findings about hosts and networks.
const (
	CodeUnknownHost   Code = "unknown-host"   // a path's host is not exactly one member
	CodeRouteTaken    Code = "route-taken"    // two workloads claim one route
	CodeDirectProxy   Code = "direct-proxy"   // a proxy takes the visitors of a route
	CodeVIPTaken      Code = "vip-taken"      // two workloads claim one port of a virtual IP
	CodeVIPTarget     Code = "vip-target"     // a virtual IP leads to an undeclared port
	CodePortTaken     Code = "port-taken"     // a published port belongs to another workload or to the edge
	CodeMixedVersions Code = "mixed-versions" // a host may be too old to read a definition
	CodeGroupPort     Code = "group-port"     // two services need the same port of the host that they share
	CodeAuthService   Code = "auth-service"   // the edges could not reach a forward_auth service
	CodeSourceNetwork Code = "source-network" // a copy can reach its original
	CodeSharedName    Code = "shared-name"    // two projects have one name in a network
	CodeGuardLost     Code = "guard-lost"     // an earlier release lacks a route's guard
	CodeRouteOpened   Code = "route-opened"   // a route loses one of its guards
	CodePublicPort    Code = "public-port"    // a port is open to everyone
)

// Codes of the findings that only explain.
const (
	CodeDefinition Code = "definition" // see Desired.Notes
	CodeLimits     Code = "limits"     // a deploy key's limits apply
	CodeNewVolume  Code = "new-volume" // how a new volume is replicated or filled
	CodeDatabase   Code = "database"   // a site's database lacks a health check or a dependant
	CodeRenameGap  Code = "rename-gap" // a removed service stops before a new one is ready
)

// Finding is something about a plan that the operator should know, must confirm, or cannot have.
type Finding struct {
	Code  Code
	Level Level
	Key   string // of the workload that it concerns
	// Text states the finding, on one line.
	Text string
	// Remedy has the further lines of the message without their indentation, and may be empty.
	Remedy string
	// Accept lifts a refusal, unless it is empty.
	Accept accept.Choice
	// IsRepeated marks a note about a part of a definition that has been deployed before.
	IsRepeated bool
	// IsOverridden marks a note that would be a refusal without Goal.Force.
	IsOverridden bool
}

// detail separates the lines of a message.
const detail = "\n  "

// String returns the whole message.
func (f Finding) String() string { return f.Refusal().String() }

// Refusal returns the finding as a reason not to go on.
func (f Finding) Refusal() accept.Refusal {
	return accept.Refusal{Kind: f.Accept.Kind, Object: f.Accept.Object, Cause: f.Text, Remedy: f.Remedy}
}

// Note is a remark about a definition.
type Note struct {
	Message string
	// Part is the subject of the note. If it is nil, the note concerns this command, and is never a repetition.
	Part Part
}

// A Part selects some of a workload's definition, in a form that can be compared. sealed names its secrets and files, as in
// [api.EntryValue].
type Part func(spec *workload.Spec, sealed []string) any

// Image is the part that identifies a workload's program.
func Image(spec *workload.Spec, _ []string) any { return spec.ImageDigest }

// Networks is the part that says where a workload has which names.
func Networks(spec *workload.Spec, _ []string) any {
	return fmt.Sprint(spec.NetworkMode, spec.Networks, spec.Aliases)
}

// MountsAt returns the part that lists a workload's mounts at or below a path, without their content.
func MountsAt(path string) Part {
	return func(spec *workload.Spec, sealed []string) any {
		found := map[string]bool{}
		add := func(target, source string) {
			if strings.HasPrefix(target+"/", strings.TrimSuffix(path, "/")+"/") {
				found[source] = true
			}
		}

		for _, v := range spec.Volumes {
			add(v.MountPath, "volume "+v.Name)
		}
		for _, m := range spec.HostMounts {
			add(m.Target, "path "+m.Path)
		}
		for _, t := range spec.Container.Tmpfs {
			add(t.Path, "tmpfs")
		}
		for _, name := range sealed {
			add(SealedPath(name), "files")
		}
		return found
	}
}

// SealedPath returns the path of a file in [api.EntryValue.Sealed].
func SealedPath(name string) string {
	_, path, _ := strings.Cut(withoutDetails(name), " ")
	return path
}
