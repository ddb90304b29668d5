package main

import (
	"debug/buildinfo"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"
)

// A component describes a module in a CycloneDX 1.6 document.
type component struct {
	Type    string `json:"type"`
	Name    string `json:"name"`
	Version string `json:"version"`
	PURL    string `json:"purl,omitempty"` // package URL, which scanners use
	Hashes  []hash `json:"hashes,omitempty"`
}

type hash struct {
	Algorithm string `json:"alg"`
	Content   string `json:"content"`
}

// writeSBOM writes the software bill of materials, which vulnerability scanners read. All
// architectures use the same modules.
func (r release) writeSBOM() error {
	info, err := buildinfo.ReadFile(r.program(architectures[0]))
	if err != nil {
		return fmt.Errorf("read modules of authd: %w", err)
	}
	modules := []component{
		{
			Type:    "library",
			Name:    "std",
			Version: info.GoVersion,
			PURL:    "pkg:golang/std@" + strings.TrimPrefix(info.GoVersion, "go"),
		},
	}
	for _, m := range info.Deps {
		if m.Replace != nil {
			m = m.Replace
		}
		c := component{
			Type:    "library",
			Name:    m.Path,
			Version: m.Version,
			PURL:    "pkg:golang/" + m.Path + "@" + m.Version,
		}
		if sum, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(m.Sum, "h1:")); err == nil && len(sum) > 0 {
			c.Hashes = []hash{{Algorithm: "SHA-256", Content: hex.EncodeToString(sum)}}
		}
		modules = append(modules, c)
	}
	text, err := json.MarshalIndent(map[string]any{
		"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1,
		"metadata": map[string]any{
			"timestamp": r.time.Format(time.RFC3339),
			"component": component{Type: "application", Name: "authd", Version: r.version},
		},
		"components": modules,
	}, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(r.file("sbom.cdx.json"), append(text, '\n'), 0o644)
}
