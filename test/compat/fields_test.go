package compat_test

import (
	"cmp"
	"encoding"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"colloid.net/internal/control/fsm"
	"colloid.net/internal/control/protocol"
	"colloid.net/internal/trust"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	_ "colloid.net/ipc/blockpb"
	_ "colloid.net/ipc/bpfpb"
	_ "colloid.net/ipc/gwpb"
	_ "colloid.net/ipc/runnerpb"
	_ "colloid.net/ipc/volumepb"
	"colloid.net/test/compat"
	"colloid.net/volumed/blockd/replica"
	"colloid.net/volumed/blockd/store"
	"colloid.net/volumed/holder"
)

// The helpers' protocols, the snapshots of volumes and their transfer use protobuf, which identifies a field by its number.
func TestCompatibilityOfProtobufFields(t *testing.T) {
	rows := map[string]string{}
	for file := range protoregistry.GlobalFiles.RangeFiles {
		if strings.HasPrefix(string(file.Package()), "colloid") {
			addDeclarations(rows, file)
		}
	}
	compat.Table(t, "protobuf", rows)
}

// scope is a protobuf file or message.
type scope interface {
	Messages() protoreflect.MessageDescriptors
	Enums() protoreflect.EnumDescriptors
}

func addDeclarations(rows map[string]string, s scope) {
	for i := range s.Enums().Len() {
		values := s.Enums().Get(i).Values()
		for j := range values.Len() {
			rows[string(values.Get(j).FullName())] = fmt.Sprint(values.Get(j).Number())
		}
	}

	for i := range s.Messages().Len() {
		message := s.Messages().Get(i)
		for j := range message.Fields().Len() {
			field := message.Fields().Get(j)
			rows[string(field.FullName())] = fmt.Sprint(field.Number(), " ", field.Cardinality(), " ", field.Kind())
		}
		addDeclarations(rows, message)
	}
}

// JSON and gob identify a field by its name, and a reader silently leaves a renamed one empty.
func TestCompatibilityOfNamedFields(t *testing.T) {
	rows := map[string]string{}
	for name, document := range map[string]any{
		// Between the CLI and a cell.
		"hello":             api.HelloReply{},
		"status":            api.Status{},
		"entries":           api.Entries{},
		"keys":              api.KeyList{},
		"peers":             api.PeerList{},
		"connect reply":     api.ConnectReply{},
		"leave reply":       api.LeaveReply{},
		"admission request": api.AdmissionRequest{},
		"admission reply":   api.AdmissionReply{},
		"revoke request":    api.RevokeRequest{},
		"revoke reply":      api.RevokeReply{},
		"label request":     api.LabelRequest{},
		"volume request":    api.VolumeRequest{},
		"explanation":       api.Explanation{},
		"event":             api.Event{},
		"release":           api.Release{},
		"keep secrets":      api.KeepSecrets{},
		"kept secrets":      api.KeptSecrets{},
		"plan":              api.Plan{},
		"trust view":        trust.View{},
		"attach request":    attach.Request{},

		"backup":            api.Backup{},
		"backup definition": api.BackupDefinition{},

		"roster entry":    trust.Operator{},
		"roster control":  trust.Control{},
		"bundle":          trust.Bundle{},
		"control command": fsm.Command{},
		"control state":   fsm.State{},
		"control request": protocol.Request{},
		"control query":   protocol.Query{},
		"control update":  protocol.Update{},
		"control member":  protocol.MemberStatus{},
		"control backup":  protocol.Backup{},

		"block snapshot":       store.Snapshot{},
		"block copy reply":     replica.CopyReply{},
		"block copy request":   replica.CopyRequest{},
		"block repair request": replica.RepairRequest{},
		"block repair reply":   replica.RepairReply{},
		"block space request":  replica.SpaceRequest{},
		"block space offer":    replica.SpaceOffer{},

		// A holder keeps running during an upgrade.
		"holder report":  holder.Report{},
		"holder order":   holder.Order{},
		"holder request": holder.Request{},
		"holder grant":   holder.Grant{},

		// volumed and blockd restart one after the other.
		"session call":   holder.Call{},
		"session result": holder.Result{},
	} {
		addFields(rows, name+": ", reflect.TypeOf(document))
	}

	unstable := regexp.MustCompile(`^status: \.(` + strings.Join(compat.UnstableStatusFields, "|") + `)\b`)
	maps.DeleteFunc(rows, func(path, _ string) bool { return unstable.MatchString(path) })

	compat.Table(t, "fields", rows)
}

// Scripts and alert rules select alarms by their codes.
func TestCompatibilityOfAlarmCodes(t *testing.T) {
	rows := map[string]string{}
	for _, kind := range api.AlarmKinds() {
		if kind.Code.IsStable() {
			rows[string(kind.Code)] = "stable"
		}
	}
	compat.Table(t, "alarms", rows)
}

// addFields adds a row with the path and the kind of each value in a type. No type may contain itself.
func addFields(rows map[string]string, path string, of reflect.Type) {
	switch {
	case reflect.PointerTo(of).Implements(reflect.TypeFor[encoding.TextMarshaler]()):
		rows[path] = "string"
	case of.Kind() == reflect.Pointer:
		addFields(rows, path, of.Elem())
	case of.Kind() == reflect.Slice || of.Kind() == reflect.Array:
		addFields(rows, path+"[]", of.Elem())
	case of.Kind() == reflect.Map:
		addFields(rows, path+"{}", of.Elem())
	case of.Kind() == reflect.Struct:
		for field := range of.Fields() {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			if field.Anonymous && name == "" {
				addFields(rows, path, field.Type)
			} else if field.IsExported() && name != "-" {
				addFields(rows, path+"."+cmp.Or(name, field.Name), field.Type)
			}
		}
	default:
		rows[path] = of.Kind().String()
	}
}
