// Package manifest parses OCI and Docker schema 2 indexes, manifests and image configurations. The caller verifies
// their digests.
//
// Unknown media types are rejected. Documents are limited by DocumentMax, LayersMax, ManifestsMax, LayerSizeMax and
// ImageSizeMax.
package manifest

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// Limits on documents and the sizes they declare.
const (
	DocumentMax  = 4 << 20
	LayersMax    = 127 // limited by the number of overlayfs lower directories
	ManifestsMax = 256
	LayerSizeMax = 10 << 30
	ImageSizeMax = 20 << 30
	wordsMax     = 1024
	wordsSizeMax = 40 << 10 // as JSON, so that a configuration fits in one 64 KiB packet
)

// Media types.
const (
	TypeIndex          = ocispec.MediaTypeImageIndex
	TypeManifest       = ocispec.MediaTypeImageManifest
	TypeConfig         = ocispec.MediaTypeImageConfig
	TypeLayer          = ocispec.MediaTypeImageLayer
	TypeDockerIndex    = "application/vnd.docker.distribution.manifest.list.v2+json"
	TypeDockerManifest = "application/vnd.docker.distribution.manifest.v2+json"
	TypeDockerConfig   = "application/vnd.docker.container.image.v1+json"
	TypeDockerLayer    = "application/vnd.docker.image.rootfs.diff.tar"
	TypeWasm           = "application/wasm"
	TypeWasmLayer      = "application/vnd.wasm.content.layer.v1+wasm"
)

// Accepted lists the types of documents to ask a registry for.
var Accepted = []string{TypeIndex, TypeManifest, TypeDockerIndex, TypeDockerManifest}

var layerTypes = []string{
	TypeLayer, ocispec.MediaTypeImageLayerGzip, ocispec.MediaTypeImageLayerZstd,
	TypeDockerLayer, TypeDockerLayer + ".gzip", TypeDockerLayer + ".zstd",
}

// Descriptor names a blob. Unlike ocispec.Descriptor, it can hold only a valid SHA-256 digest, which is safe as a file name.
type Descriptor struct {
	MediaType string            `json:"mediaType"`
	Digest    Digest            `json:"digest"`
	Size      int64             `json:"size"`
	Platform  *ocispec.Platform `json:"platform,omitempty"`
}

// Document is an index if Manifests is not empty, and a manifest otherwise.
type Document struct {
	Manifests []Descriptor // set for an index
	Config    Descriptor
	Layers    []Descriptor
	Wasm      bool // the one layer is a WebAssembly module
}

type rawDocument struct {
	SchemaVersion int             `json:"schemaVersion"`
	MediaType     string          `json:"mediaType"`
	Manifests     []Descriptor    `json:"manifests"`
	Config        *Descriptor     `json:"config"`
	Layers        []Descriptor    `json:"layers"`
	FSLayers      json.RawMessage `json:"fsLayers"`
}

// Parse reads an index or a manifest.
func Parse(text []byte) (*Document, error) {
	var raw rawDocument
	if err := unmarshal(text, &raw, "manifest"); err != nil {
		return nil, err
	}

	switch {
	case raw.SchemaVersion != 2 || raw.FSLayers != nil:
		return nil, fmt.Errorf("manifest has schema version %d, expected 2: push the image again with a current tool",
			raw.SchemaVersion)
	case raw.Manifests != nil && (raw.Layers != nil || raw.Config != nil):
		return nil, fmt.Errorf("document is both an index and a manifest")
	case raw.MediaType != "" && !slices.Contains(Accepted, raw.MediaType):
		return nil, fmt.Errorf("manifest has unsupported media type %.80q", raw.MediaType)
	case raw.Manifests != nil:
		return parseIndex(&raw)
	case raw.Config == nil:
		return nil, fmt.Errorf("manifest has no image configuration")
	}

	return parseManifest(&raw)
}

func parseIndex(raw *rawDocument) (*Document, error) {
	if n := len(raw.Manifests); n == 0 || n > ManifestsMax {
		return nil, fmt.Errorf("index lists %d manifests, expected 1 to %d", n, ManifestsMax)
	}

	for _, d := range raw.Manifests {
		if d.Size <= 0 || d.Size > DocumentMax {
			return nil, fmt.Errorf("manifest %s of the index has %d bytes, expected 1 to %d", d.Digest, d.Size, DocumentMax)
		}
	}

	return &Document{Manifests: raw.Manifests}, nil
}

func parseManifest(raw *rawDocument) (*Document, error) {
	if raw.Config.Size < 0 || raw.Config.Size > DocumentMax {
		return nil, fmt.Errorf("configuration has %d bytes, expected at most %d", raw.Config.Size, DocumentMax)
	}
	if n := len(raw.Layers); n == 0 || n > LayersMax {
		return nil, fmt.Errorf("manifest lists %d layers, expected 1 to %d", n, LayersMax)
	}

	d := &Document{Config: *raw.Config, Layers: raw.Layers}
	if first := d.Layers[0].MediaType; len(d.Layers) == 1 && (first == TypeWasm || first == TypeWasmLayer) {
		d.Wasm = true
	}

	total := int64(0)
	for i, layer := range d.Layers {
		if !d.Wasm && !slices.Contains(layerTypes, layer.MediaType) {
			return nil, fmt.Errorf("layer %d has media type %.80q, expected a tar, plain or with gzip or zstd",
				i+1, layer.MediaType)
		}
		if layer.Size <= 0 || layer.Size > LayerSizeMax {
			return nil, fmt.Errorf("layer %d has %d bytes, expected 1 to %d", i+1, layer.Size, int64(LayerSizeMax))
		}
		total += layer.Size
		if total > ImageSizeMax {
			return nil, fmt.Errorf("layers have more than %d bytes", int64(ImageSizeMax))
		}
	}

	if !d.Wasm && !slices.Contains([]string{TypeConfig, TypeDockerConfig}, d.Config.MediaType) {
		return nil, fmt.Errorf("configuration has media type %.80q: not a container image", d.Config.MediaType)
	}

	return d, nil
}

// Size returns the sum of all layers.
func (d *Document) Size() (total int64) {
	for _, layer := range d.Layers {
		total += layer.Size
	}
	return total
}

// Architectures returns the sorted Linux architectures in an index.
func (d *Document) Architectures() (list []string) {
	for _, m := range d.Manifests {
		if p := m.Platform; p != nil && p.OS == "linux" && !slices.Contains(list, p.Architecture) {
			list = append(list, p.Architecture)
		}
	}
	slices.Sort(list)
	return list
}

// Select returns an index's Linux manifest for a GOARCH value. It prefers an entry without a variant, and accepts only
// baseline variants.
func (d *Document) Select(architecture string) (Descriptor, error) {
	best, found := Descriptor{}, 0
	for _, m := range d.Manifests {
		if m.Platform == nil || m.Platform.OS != "linux" || m.Platform.Architecture != architecture {
			continue
		}

		rank := 0
		switch m.Platform.Variant {
		case "":
			rank = 2
		case "v1", "v8":
			rank = 1
		}

		if rank > found {
			best, found = m, rank
		}
	}

	if found == 0 {
		return best, fmt.Errorf("there is no manifest for linux/%s, only for %q: set arch in the workload, or "+
			"build the image for this architecture", architecture, d.Architectures())
	}

	return best, nil
}

// Config is an image's container configuration.
type Config struct {
	Entrypoint, Command, Environment []string
	User, WorkingDirectory           string
	StopSignal                       string
	Architecture, OS                 string
	ExposedPorts                     []string
	Volumes                          []string
	Healthcheck                      Healthcheck
}

// Healthcheck is the HEALTHCHECK instruction of an image. Zero values mean Docker's defaults.
type Healthcheck struct {
	Test                           []string // starts with NONE, CMD or CMD-SHELL
	Interval, Timeout, StartPeriod time.Duration
	Retries                        int
}

type rawConfig struct {
	Architecture string     `json:"architecture"`
	OS           string     `json:"os"`
	Created      *time.Time `json:"created"`
	Config       struct {
		Entrypoint, Cmd, Env         []string
		User, WorkingDir, StopSignal string
		ExposedPorts, Volumes        map[string]json.RawMessage
		Healthcheck                  Healthcheck
	} `json:"config"`
	RootFS struct {
		Type    string   `json:"type"`
		DiffIDs []Digest `json:"diff_ids"`
	} `json:"rootfs"`
}

// ParseConfig parses an image configuration and checks that it lists the given number of layers.
func ParseConfig(text []byte, layers int) (config Config, diffs []Digest, created time.Time, err error) {
	var raw rawConfig
	if err := unmarshal(text, &raw, "configuration"); err != nil {
		return config, nil, created, err
	}

	c := &raw.Config
	config = Config{
		Entrypoint: c.Entrypoint, Command: c.Cmd, Environment: c.Env, User: c.User,
		WorkingDirectory: c.WorkingDir, StopSignal: c.StopSignal, Architecture: raw.Architecture, OS: raw.OS,
		ExposedPorts: slices.Sorted(maps.Keys(c.ExposedPorts)), Volumes: slices.Sorted(maps.Keys(c.Volumes)),
		Healthcheck: c.Healthcheck,
	}
	if raw.Created != nil {
		created = *raw.Created
	}

	switch {
	case raw.OS != "linux":
		err = fmt.Errorf("image is for operating system %.40q, expected linux", raw.OS)
	case raw.RootFS.Type != "layers":
		err = fmt.Errorf("root file system is of type %.40q, expected layers", raw.RootFS.Type)
	case len(raw.RootFS.DiffIDs) != layers:
		err = fmt.Errorf("image configuration lists %d layers, but the manifest lists %d", len(raw.RootFS.DiffIDs), layers)
	default:
		err = checkWords(&config)
	}

	return config, raw.RootFS.DiffIDs, created, err
}

// checkWords limits the size of the arguments and environment.
func checkWords(c *Config) error {
	count := 0
	single := []string{c.User, c.WorkingDirectory, c.StopSignal, c.Architecture}
	for _, list := range [][]string{c.Entrypoint, c.Command, c.Environment, c.ExposedPorts, c.Volumes,
		c.Healthcheck.Test, single} {
		for _, word := range list {
			count++
			if strings.ContainsRune(word, 0) {
				return fmt.Errorf("configuration has a zero byte in %.40q", word)
			}
		}
	}

	text, err := json.Marshal(c)
	if err != nil {
		return fmt.Errorf("cannot store the image configuration: %w", err)
	}
	if count > wordsMax || len(text) > wordsSizeMax {
		return fmt.Errorf("image configuration has %d strings totalling %d bytes, expected at most %d and %d: "+
			"shorten the image's arguments and environment", count, len(text), wordsMax, wordsSizeMax)
	}

	return nil
}

func unmarshal(text []byte, document any, what string) error {
	if len(text) > DocumentMax {
		return fmt.Errorf("%s has more than %d bytes", what, DocumentMax)
	}
	if err := json.Unmarshal(text, document); err != nil {
		return fmt.Errorf("cannot parse %s: %w", what, err)
	}
	return nil
}
