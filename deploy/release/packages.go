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

// packagers maps each package format to its writer.
var packagers = map[string]nfpm.Packager{"deb": deb.Default, "rpm": rpm.DefaultRPM}

// writePackages writes the Debian and Red Hat packages that deploy/package describes.
func (r release) writePackages() error {
	for _, name := range []string{"authd-dns", "authd-dns-agent"} {
		for _, architecture := range architectures {
			if err := r.writePackage(name, architecture); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r release) writePackage(name, architecture string) error {
	changelog, err := r.writeDebianChangelog(name)
	if err != nil {
		return err
	}
	for format, packager := range packagers {
		info, err := r.packageInfo(name, architecture, format, changelog)
		if err != nil {
			return err
		}
		f, err := os.Create(filepath.Join(r.out, packager.ConventionalFileName(info)))
		if err != nil {
			return err
		}
		if err := packager.Package(info, f); err != nil {
			return fmt.Errorf("build %s package for %s: %w", name, format, err)
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	return nil
}

// packageInfo reads the description of a package from deploy/package, for one format.
func (r release) packageInfo(name, architecture, format, changelog string) (*nfpm.Info, error) {
	values := map[string]string{
		"VERSION":   r.version,
		"ARCH":      architecture,
		"PROGRAMS":  filepath.Join(r.programs, architecture),
		"CHANGELOG": changelog,
	}
	config, err := nfpm.ParseFileWithEnvMapping("deploy/package/"+name+".yaml",
		func(key string) string { return values[key] })
	if err != nil {
		return nil, fmt.Errorf("deploy/package/%s.yaml: %w", name, err)
	}
	info, err := config.Get(format)
	if err != nil {
		return nil, err
	}
	info.MTime = r.time
	info.RPM.BuildHost = "localhost" // the default is the host name, which is not reproducible
	return info, nil
}

// writeDebianChangelog writes the changelog that Debian packages require, which only refers to
// CHANGELOG.md, and returns its path.
func (r release) writeDebianChangelog(name string) (path string, err error) {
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
