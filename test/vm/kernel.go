package main

import (
	"bytes"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// kernel is an unpacked kernel package.
type kernel struct {
	release  string
	image    string   // vmlinuz
	modules  []string // files, in the order in which they must be loaded
	busybox  string   // a static one that this kernel can run
	platform platform
}

// bootModules lists the kernel modules to load at boot, because the guest cannot load them on demand. A trailing *
// matches a prefix.
var bootModules = []string{
	"virtio_pci", "virtio_blk", "quota_v2", "fuse", "loop", "crc32c_generic",
	"overlay", "veth", "bridge", "tun", "dummy", "vxlan", "sch_netem",
	"nf_tables", "nf_conntrack", "nf_nat", "nft_*", "nf_conntrack_netlink", "wireguard",
}

const metaPackage = "linux-image-cloud-amd64"

var packagePattern = regexp.MustCompile(`linux-image-(6\.1\.[0-9a-z.+-]+)`)

func cacheDirectory() (string, error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", fmt.Errorf("no cache directory: %w", err)
	}

	cache = filepath.Join(cache, "colloid-vm")
	return cache, os.MkdirAll(cache, 0o755)
}

// findKernel returns the cached kernel, downloading its package if necessary.
func findKernel(ctx context.Context) (kernel, error) {
	cache, err := cacheDirectory()
	if err != nil {
		return kernel{}, err
	}
	if *arm64 {
		return findARM64Kernel(ctx, cache)
	}

	busybox, err := exec.LookPath("busybox")
	if err != nil {
		return kernel{}, missing("busybox")
	}

	if *kernelRoot != "" {
		return kernelIn(*kernelRoot, busybox, platformAMD64)
	}

	out, err := exec.CommandContext(ctx, "apt-cache", "depends", metaPackage).Output()
	match := packagePattern.FindSubmatch(out)
	if err != nil || match == nil {
		return kernel{}, cannot{fmt.Errorf("apt has no package %s with a 6.1 kernel (Debian 12 has one)", metaPackage)}
	}

	k := kernel{release: string(match[1]), busybox: busybox, platform: platformAMD64}
	root := filepath.Join(cache, k.release)
	k.image = filepath.Join(root, "boot", "vmlinuz-"+k.release)
	if _, err := os.Stat(k.image); err != nil {
		if err := download(ctx, cache, "linux-image-"+k.release, root); err != nil {
			return kernel{}, err
		}
	}

	k.modules, err = orderModules(filepath.Join(root, "lib", "modules", k.release))
	return k, err
}

// findOldKernel returns Debian's 5.10, downloading it if necessary. Debian has no 5.15, the oldest that Colloid supports.
func findOldKernel(ctx context.Context, busybox string) (kernel, error) {
	cache, err := cacheDirectory()
	if err != nil {
		return kernel{}, err
	}

	root := filepath.Join(cache, "5.10")
	if _, err := os.Stat(root); err != nil {
		if err := shell(ctx, oldKernelScript, root); err != nil {
			return kernel{}, cannot{fmt.Errorf("download the kernel of Debian 11: %w", err)}
		}
	}

	return kernelIn(root, busybox, platformAMD64)
}

// findARM64Kernel returns the kernel of the cached arm64 system, downloading the system if necessary.
func findARM64Kernel(ctx context.Context, cache string) (kernel, error) {
	if _, err := exec.LookPath(platformARM64.qemu); err != nil {
		return kernel{}, cannot{errors.New("-arm64 needs the Debian package qemu-system-arm")}
	}

	root := filepath.Join(cache, fmt.Sprintf("debian-arm64-%d", crc32.ChecksumIEEE([]byte(arm64Script))))
	if _, err := os.Stat(root); err != nil {
		if err := shell(ctx, arm64Script, root); err != nil {
			return kernel{}, fmt.Errorf("unpack Debian for arm64: %w", err)
		}
	}

	return kernelIn(root, root+"/bin/busybox", platformARM64)
}

// kernelIn returns the only kernel below a directory.
func kernelIn(root, busybox string, p platform) (kernel, error) {
	images, _ := filepath.Glob(root + "/boot/vmlinuz-*")
	if len(images) != 1 {
		return kernel{}, fmt.Errorf("%s has %d kernels instead of one: delete it", root, len(images))
	}

	release := strings.TrimPrefix(filepath.Base(images[0]), "vmlinuz-")
	modules, err := orderModules(filepath.Join(root, "lib", "modules", release))
	return kernel{release: release, image: images[0], modules: modules, busybox: busybox, platform: p}, err
}

// download unpacks a package into a temporary directory and renames it into place.
func download(ctx context.Context, cache, name, root string) error {
	work, err := os.MkdirTemp(cache, "download-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)

	get := exec.CommandContext(ctx, "apt-get", "download", name)
	get.Dir, get.Stderr = work, os.Stderr
	if err := get.Run(); err != nil {
		return cannot{fmt.Errorf("apt-get download %s: %w", name, err)}
	}

	files, _ := filepath.Glob(filepath.Join(work, "*.deb"))
	if len(files) != 1 {
		return fmt.Errorf("apt-get download %s left %d packages", name, len(files))
	}

	unpacked := filepath.Join(work, "root")
	unpack := exec.CommandContext(ctx, "dpkg-deb", "-x", files[0], unpacked)
	unpack.Stderr = os.Stderr
	if err := unpack.Run(); err != nil {
		return fmt.Errorf("dpkg-deb -x %s: %w", files[0], err)
	}
	if err := os.Rename(unpacked, root); err != nil && !os.IsExist(err) {
		return err
	}

	return nil
}

// orderModules returns the wanted modules and their dependencies in load order. It reads each module's metadata,
// because the package has no modules.dep.
func orderModules(directory string) ([]string, error) {
	files := make(map[string]string)
	err := filepath.WalkDir(directory, func(path string, entry os.DirEntry, err error) error {
		if name, ok := strings.CutSuffix(filepath.Base(path), ".ko"); ok && err == nil && !entry.IsDir() {
			files[strings.ReplaceAll(name, "-", "_")] = path // dependencies name modules with underscores
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	var order []string
	var add func(name string) error
	add = func(name string) error {
		path, found := files[strings.ReplaceAll(name, "-", "_")]
		if !found || slices.Contains(order, path) {
			return nil // built in or already listed
		}

		needed, err := dependencies(path)
		if err != nil {
			return err
		}

		for _, other := range needed {
			if err := add(other); err != nil {
				return err
			}
		}

		order = append(order, path)
		return nil
	}

	names := slices.Sorted(maps.Keys(files))
	for _, wanted := range bootModules {
		prefix, many := strings.CutSuffix(wanted, "*")
		for _, name := range names {
			if name != wanted && (!many || !strings.HasPrefix(name, prefix)) {
				continue
			}
			if err := add(name); err != nil {
				return nil, err
			}
		}
	}

	return order, nil
}

// dependencies returns the "depends" field of a kernel module's .modinfo section.
func dependencies(path string) ([]string, error) {
	file, err := elf.Open(path)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	defer file.Close()

	section := file.Section(".modinfo")
	if section == nil {
		return nil, fmt.Errorf("%s has no .modinfo", path)
	}

	content, err := section.Data()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}

	for field := range bytes.SplitSeq(content, []byte{0}) {
		if list, ok := bytes.CutPrefix(field, []byte("depends=")); ok && len(list) > 0 {
			return strings.Split(string(list), ","), nil
		}
	}

	return nil, nil
}
