package main

import (
	"compress/gzip"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/rpm"
)

// packagers write the packages, by the names of their formats.
var packagers = map[string]nfpm.Packager{"deb": deb.Default, "rpm": rpm.DefaultRPM}

// packages writes the packages for Debian and Red Hat, as the files in deploy/package say.
func (r release) packages() error {
	for _, name := range []string{"authd-dns", "authd-dns-agent"} {
		for _, architecture := range architectures {
			if err := r.pack(name, architecture); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r release) pack(name, architecture string) error {
	changelog, err := r.debianChangelog(name)
	if err != nil {
		return err
	}
	for format, packager := range packagers {
		info, err := r.describe(name, architecture, format, changelog)
		if err != nil {
			return err
		}
		f, err := os.Create(filepath.Join(r.out, packager.ConventionalFileName(info)))
		if err != nil {
			return err
		}
		if err := packager.Package(info, f); err != nil {
			return fmt.Errorf("packing %s for %s: %w", name, format, err)
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	return nil
}

// describe reads what deploy/package says about a package in one format.
func (r release) describe(name, architecture, format, changelog string) (*nfpm.Info, error) {
	values := map[string]string{"VERSION": r.version, "ARCH": architecture, "PROGRAMS": filepath.Join(r.programs, architecture), "CHANGELOG": changelog}
	config, err := nfpm.ParseFileWithEnvMapping("deploy/package/"+name+".yaml", func(key string) string { return values[key] })
	if err != nil {
		return nil, fmt.Errorf("deploy/package/%s.yaml: %w", name, err)
	}
	info, err := config.Get(format)
	if err != nil {
		return nil, err
	}
	info.MTime = r.time
	info.RPM.BuildHost = "localhost" // else it is the machine's name
	return info, nil
}

// debianChangelog writes the changelog that Debian wants in a form of its own. It names ours.
func (r release) debianChangelog(name string) (path string, err error) {
	path = filepath.Join(r.programs, name+".changelog.gz")
	f, err := os.Create(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	z, err := gzip.NewWriterLevel(f, gzip.BestCompression)
	if err != nil {
		return "", err
	}
	_, err = fmt.Fprintf(z, "%s (%s) unstable; urgency=medium\n\n  * /usr/share/doc/authd-dns/CHANGELOG.md has the changes.\n\n -- authd <authd@localhost>  %s\n",
		name, r.version, r.time.Format(time.RFC1123Z))
	return path, errors.Join(err, z.Close())
}
