package main

import (
	"archive/tar"
	"compress/gzip"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// documents lists the files and directories that are shipped with the program.
var documents = []string{"README.md", "CHANGELOG.md", "LICENSE", "SECURITY.md",
	"THIRD_PARTY_NOTICES", "docs", "deploy/Caddyfile", "deploy/*.*"}

// An entry is a file in an archive.
type entry struct {
	name string
	mode int64
	from string // path of the source file
}

// systems lists the platforms that get an archive, with the directory of their program. The macOS
// build is only for evaluation.
var systems = []struct{ name, program string }{
	{"linux_amd64", "amd64"},
	{"linux_arm64", "arm64"},
	{"darwin_arm64", "darwin-arm64"},
}

// writeArchives writes a tar.gz file for each system, with the program, documents and examples.
func (r release) writeArchives() error {
	for _, system := range systems {
		top := "authd_" + r.version + "_" + system.name
		entries := []entry{{name: top + "/authd", mode: 0o755, from: r.program(system.program)}}
		for _, pattern := range documents {
			paths, err := filepath.Glob(pattern)
			if err != nil {
				return err
			}
			for _, path := range paths {
				if err := filepath.WalkDir(path, func(path string, d os.DirEntry, err error) error {
					if err == nil && d.Type().IsRegular() {
						entries = append(entries, entry{name: top + "/" + path, mode: 0o644, from: path})
					}
					return err
				}); err != nil {
					return err
				}
			}
		}
		f, err := os.Create(r.file(system.name + ".tar.gz"))
		if err != nil {
			return err
		}
		compressed := gzip.NewWriter(f)
		if err := writeTar(compressed, entries, r.time); err != nil {
			return err
		}
		if err := compressed.Close(); err != nil {
			return err
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	return nil
}

// writeTar writes a tar archive that depends only on entries and the modification time at.
func writeTar(w io.Writer, entries []entry, at time.Time) error {
	t := tar.NewWriter(w)
	for _, e := range entries {
		if err := writeEntry(t, e, at); err != nil {
			return fmt.Errorf("archive %s: %w", e.name, err)
		}
	}
	return t.Close()
}

func writeEntry(t *tar.Writer, e entry, at time.Time) error {
	content, err := os.ReadFile(e.from)
	if err != nil {
		return err
	}
	header := &tar.Header{
		Typeflag: tar.TypeReg,
		Name:     e.name,
		Mode:     e.mode,
		Size:     int64(len(content)),
		ModTime:  at,
		Format:   tar.FormatPAX,
	}
	if err := t.WriteHeader(header); err != nil {
		return err
	}
	_, err = t.Write(content)
	return err
}
