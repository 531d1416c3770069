package policy

import (
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"slices"
	"strings"

	"colloid.net/internal/policyfile/keyword"
	"colloid.net/internal/workload"
	"colloid.net/internal/workload/syntax"
)

// Default and maximum module memory, in MiB.
const (
	WasmMemoryDefault = workload.WasmMemoryDefault
	wasmMemoryMost    = 4096
	modulesMax        = 1024
)

// WasmMemoryMiB returns the memory that an instance of the specification gets.
func WasmMemoryMiB(spec *workload.Spec) uint32 {
	if spec.MemoryMiB == 0 {
		return WasmMemoryDefault
	}
	return spec.MemoryMiB
}

func (p *Policy) checkWasm(spec *workload.Spec) (Permit, error) {
	w := p.Wasm
	if w == nil {
		return Permit{}, errors.New("the host's policy allows no modules (wasm none): run `colloid cluster policy rm runnerd wasm`")
	}

	module, err := url.Parse(spec.Image)
	if err != nil {
		return Permit{}, fmt.Errorf("module %s is not a valid URL", syntax.Quote(spec.Image))
	}

	denied := spec.Capabilities &^ w.Capabilities
	listed := slices.Contains(w.Files, module.Path)
	memory := WasmMemoryMiB(spec)
	switch {
	case module.Scheme == "file" && !listed && !w.Addresses:
		return Permit{}, fmt.Errorf("the host's policy does not list module %s: %s",
			syntax.Quote(module.Path), blockAdvice("wasm", "module "+syntax.Quote(module.Path)))
	case module.Scheme != "file" && !w.Addresses:
		return Permit{}, fmt.Errorf("the host's policy allows only local module files: %s", blockAdvice("wasm", "url any"))
	case spec.ImageDigest == [32]byte{}:
		return Permit{}, errors.New("a module must be pinned by digest: add sha256 to the workload")
	case denied != 0:
		return Permit{}, fmt.Errorf("the host's policy does not let modules have %s: %s",
			workload.CapabilityNames(denied), blockAdvice("wasm", "capabilities ..."))
	case memory > w.MemoryMiB:
		return Permit{}, fmt.Errorf("the host's policy limits a module to %d MiB of memory, but it requests %d: lower mem",
			w.MemoryMiB, memory)
	case slices.ContainsFunc(spec.Ports, func(port workload.Port) bool { return port.Host < p.PortMin }):
		return Permit{}, fmt.Errorf("a port is below port_min %d of the host policy: %s", p.PortMin, Advice("port_min PORT"))
	case len(spec.Command) > 0:
		return Permit{}, errors.New("command does not apply to a module: use args")
	case spec.User != "":
		return Permit{}, errors.New("user does not apply to a module: each instance gets its own UID")
	}

	permit := Permit{Module: spec.Image, ModuleFile: listed, ModuleByDigest: w.Addresses, User: defaultUser()}
	return permit, checkWords(spec.Arguments)
}

// wasm parses the wasm block.
func (p *parser) wasm(s *syntax.Statement) {
	if len(s.Arguments) == 1 && s.Arguments[0].Text == "none" && !s.Block {
		p.policy.Wasm = nil
		return
	}
	if len(s.Arguments) != 0 || !s.Block {
		p.errorf(s.Position, "wasm needs a block, as in wasm { module /usr/lib/colloid/hello.wasm }, or the word none")
		return
	}

	w := &Wasm{Capabilities: workload.CapabilitiesKnown, MemoryMiB: wasmMemoryMost}
	t := new(keyword.Table)
	p.declare(t, "module", func(s *syntax.Statement) { p.moduleFiles(w, s) }).Repeatable()
	p.declare(t, "url", func(s *syntax.Statement) { w.Addresses = p.anyOrNone(s) })
	p.declare(t, "capabilities", func(s *syntax.Statement) { w.Capabilities = p.capabilities(s) })
	t.Size("memory", 1<<20, wasmMemoryMost<<20, func(bytes int64) { w.MemoryMiB = uint32(bytes >> 20) })
	p.block(t, s)

	p.policy.Wasm = w
}

func (p *parser) moduleFiles(w *Wasm, s *syntax.Statement) {
	if s.Block || len(s.Arguments) == 0 || len(w.Files)+len(s.Arguments) > modulesMax {
		p.errorf(s.Position, "module takes file paths (at most %d in total) and no block", modulesMax)
		return
	}

	for _, word := range s.Arguments {
		if !filepath.IsAbs(word.Text) || filepath.Clean(word.Text) != word.Text {
			p.errorf(word.Position, "path %s is not a clean absolute path", syntax.Quote(word.Text))
		}
		w.Files = append(w.Files, word.Text)
	}
}

func (p *parser) capabilities(s *syntax.Statement) (mask uint32) {
	if s.Block || len(s.Arguments) == 0 {
		p.errorf(s.Position, "capabilities needs a list of names, or none")
		return 0
	}

	for _, word := range s.Arguments {
		for name := range strings.SplitSeq(word.Text, ",") {
			bit := workload.CapabilityOf(name)
			if bit == 0 && (name != "none" || len(s.Arguments) > 1) {
				p.errorf(word.Position, "capability %s is unknown, expected some of %s", syntax.Quote(name),
					workload.CapabilityNames(workload.CapabilitiesKnown))
			}
			mask |= bit
		}
	}

	return mask
}
