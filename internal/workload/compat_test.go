package workload

import (
	"bytes"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"colloid.net/test/compat"
)

// releasedSpec is a workload as a release has printed, stored and hashed it.
type releasedSpec struct {
	Key            string
	Text           string // empty if the spec has fields that only commands set
	Encoded        []byte
	InstanceDigest string
}

// A stored spec must stay valid and keep its meaning. If its instance digest changed, an upgrade would restart it, and
// if its text gave other bytes, so would the next apply of an unchanged file.
func TestCompatibilityOfSpecs(t *testing.T) {
	compat.Each(t, "specs.json", recordSpecs, func(t *testing.T, path string) {
		var specs []releasedSpec
		compat.ReadJSON(t, path, &specs)
		for _, released := range specs {
			spec, err := Decode(released.Encoded)
			if err == nil {
				err = CheckKey(released.Key, spec)
			}
			if err != nil {
				t.Errorf("the stored form is refused: %v\n%s", err, released.Text)
				continue
			}
			if got := fmt.Sprintf("%016x", spec.InstanceDigest()); got != released.InstanceDigest {
				t.Errorf("the instance digest is %s, but was %s:\n%s", got, released.InstanceDigest, released.Text)
			}

			if released.Text == "" {
				continue
			}

			blocks, err := Parse("released", []byte(released.Text))
			if err != nil {
				t.Errorf("the text is refused: %v\n%s", err, released.Text)
			} else if !bytes.Equal(mustEncode(t, blocks[0].Spec), released.Encoded) {
				t.Errorf("the text and the stored form differ in %q:\n%s", Diff(spec, blocks[0].Spec), released.Text)
			}
		}
	})
}

// Otherwise a new type of record would be missed until the day of a release.
func TestFixtureCanBeRecorded(t *testing.T) {
	recordSpecs(t, filepath.Join(t.TempDir(), "specs.json"))
}

// recordSpecs writes specs that together have every type of record.
func recordSpecs(t *testing.T, path string) {
	var specs []releasedSpec
	missing := map[byte]bool{}
	for kind := range byte(255) {
		if tlvKnown(kind) {
			missing[kind] = true
		}
	}

	add := func(key string, spec *Spec) *releasedSpec {
		encoded := mustEncode(t, spec)
		specs = append(specs, releasedSpec{key, Format(key, spec), encoded, fmt.Sprintf("%016x", spec.InstanceDigest())})
		r := reader{rest: encoded}
		new(Spec).decodeFixed(&r)

		for len(r.rest) > 0 {
			delete(missing, r.byte())
			r.text()
		}

		return &specs[len(specs)-1]
	}

	add("stateful.redis", full())
	add("job.report", fullJob())
	for _, text := range rareSpecs {
		blocks, err := Parse("rare", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		add(blocks[0].Key(), blocks[0].Spec)
	}

	add("job.once", &Spec{Runtime: RuntimeOCI, Image: "a", Replicas: 1, Job: true, Restart: RestartNever,
		Run: 3, Client: ClientDigest("token"), FilesOf: "stateful.redis"}).Text = ""
	add("spread.stopped", &Spec{Runtime: RuntimeOCI, Image: "a", StoppedReplicas: 2, Generation: 4, Paused: true, Grace: GraceOf(30)}).Text = ""
	add("spread.stopped", &Spec{Runtime: RuntimeOCI, Image: "a", StoppedEveryCell: true, Down: true}).Text = ""
	add("spread.recreated", &Spec{Runtime: RuntimeOCI, Image: "a", Replicas: 1,
		MayBeTask: true, Spellings: []Spelling{{true, "a-b", "a_b"}},
		Edition: 1, Direct: true, Incarnation: 2, Recreation: 5, HasImplicitVolumes: true, LastCells: []uint64{3}, MovedImage: MovedImage{Digest: [32]byte{6}},
		DependsOn: []Dependency{{Name: "migrate", Outdated: 4}}}).Text = ""
	add("spread.marked", &Spec{Runtime: RuntimeOCI, Image: "a", Replicas: 1, Update: Update{SkipsPorts: true},
		Marks: Marks{Source: SourceTag, DeadlineSeconds: 600, Failed: []FailedImage{{[32]byte{1}, 2, true}}}}).Text = ""
	add("spread.rehearsed", &Spec{Runtime: RuntimeOCI, Image: "a", Project: "a-rehearsal", NetworkMode: NetworkInternal, IsRehearsal: true}).Text = ""
	add("spread.edited", (&Spec{Runtime: RuntimeOCI, Image: "a", EnvironmentDigest: [32]byte{1}}).Edited([32]byte{2}, true)).Text = ""
	add("stateful.synchronous", &Spec{Runtime: RuntimeOCI, Image: "a", Replicas: 1, Stateful: true, Replication: ReplicationSync,
		Volumes: []Volume{{Name: "data", MountPath: "/data"}}}).Text = ""
	add("spread.restored", &Spec{Runtime: RuntimeOCI, Image: "a", Replicas: 1, RestoreID: 6,
		Restore: Restore{Phase: RestoreDone, Run: 7, Plan: [32]byte{8}, From: "shop", Snapshot: [32]byte{9}, Slot: 1}}).Text = ""

	random := rapid.Custom(func(t *rapid.T) Block {
		key, spec := drawSpec(t)
		kind, name, _ := SplitKey(key)
		return Block{Kind: kind, Name: name, Spec: spec}
	})

	for seed := range 30 {
		block := random.Example(seed)
		add(block.Key(), block.Spec)
	}

	if len(missing) > 0 {
		t.Fatalf("no spec has the records %x: add one to rareSpecs", slices.Sorted(maps.Keys(missing)))
	}

	compat.WriteJSON(t, path, specs)
}

// rareSpecs have the records that the other specs lack.
var rareSpecs = []string{
	`spread web { image a; port 127.0.0.1:80:80; port 9000-9010:9000-9010; health tcp 80 start_period=5s }`,
	`spread site { image a; port 80; ingress example.com hold=5s; vip 10.0.0.1:443 to=edges }`,
	`stateful db { image a; volume a /a read_only=true; volume b /b await_data=1; replication snapshot }`,
	`stateful mail { image a; docker_compatible true; image_volumes /v /w; reserve_cpu 1; reserve_mem 64mb; group_add mail 7
		domainname example.org; dns_options ndots:2; tmpfs /t uid=1 gid=2 exec=false; volume data /v copy=false }`,
	`spread app { image a; unset_env MODE; depends_on cache healthy required=false }`,
	`stateful tv { image a; project tv; volume config /config subpath=a; dropped SYS_ADMIN; mount /nas/tv /tv share=/nas }`,
	`spread dns { image a; port 0.0.0.0:53:53/udp }`,
	`spread proxy { image a; port 443:8443; proxy_protocol true }`,
	`spread task { image a; restart on-failure:2; discard_output true }`,
	`stateful notes { image a; volume notes /notes.db file=true }`,
}
