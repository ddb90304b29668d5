//go:build lab

package main

import (
	"os"
	"path/filepath"
	"strings"
	"text/template"
)

// writeServerConfigs configures the other name servers. All have the same zones, one worker,
// minimal responses, no rate limiting and no query log. The ports must match bench/compare.
func (g *generator) writeServerConfigs() error {
	zones := make([]string, g.numDelegatedDomains)
	for i := range zones {
		zones[i] = delegatedZoneName(i)
	}
	values := struct {
		Dir, Apex string
		Zones     []string
	}{g.outputDir, platformApex, zones}
	for _, dir := range []string{"conf/gdnsd/zones", "run/knot", "run/nsd"} {
		if err := os.MkdirAll(filepath.Join(g.outputDir, filepath.FromSlash(dir)), 0o755); err != nil {
			return err
		}
	}
	// gdnsd loads every file of one directory, and takes a file's name for that of the zone.
	for _, z := range append(zones, platformApex) {
		if err := os.Link(g.zoneFilePath(z), filepath.Join(g.outputDir, "conf", "gdnsd", "zones", z)); err != nil {
			return err
		}
	}
	for file, text := range serverConfigTemplates {
		var b strings.Builder
		if err := template.Must(template.New(file).Parse(text)).Execute(&b, values); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(g.outputDir, "conf", file), []byte(b.String()), 0o644); err != nil {
			return err
		}
	}
	return nil
}

var serverConfigTemplates = map[string]string{
	"gdnsd/config": `options => {
  listen => 127.0.0.1:5504
  udp_threads => 1
  tcp_threads => 1
  min_ttl => 1
  run_dir => "{{.Dir}}/run/gdnsd"
  state_dir => "{{.Dir}}/run/gdnsd"
}
`,
	"knot.conf": `server:
  listen: 127.0.0.1@5501
  rundir: {{.Dir}}/run/knot
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
log:
  - target: stderr
    any: error
database:
  storage: {{.Dir}}/run/knot
acl:
  - id: local
    address: 127.0.0.1
    action: update
template:
  - id: default
    storage: {{.Dir}}/zones/d
    file: "%s.zone"
    semantic-checks: off
zone:
  - domain: {{.Apex}}
    file: {{.Dir}}/zones/{{.Apex}}.zone
    acl: local
    zonefile-sync: -1
    journal-max-depth: 1000000
{{- range .Zones}}
  - domain: {{.}}
{{- end}}
`,
	"nsd.conf": `server:
  ip-address: 127.0.0.1@5502
  server-count: 1
  reuseport: yes
  tcp-count: 200
  username: ""
  chroot: ""
  database: ""
  zonesdir: "{{.Dir}}/zones"
  pidfile: "{{.Dir}}/run/nsd/nsd.pid"
  xfrdfile: "{{.Dir}}/run/nsd/xfrd.state"
  zonelistfile: "{{.Dir}}/run/nsd/zone.list"
  logfile: "{{.Dir}}/run/nsd/log"
  minimal-responses: yes
  rrl-ratelimit: 0
  rrl-whitelist-ratelimit: 0
remote-control:
  control-enable: yes
  control-interface: {{.Dir}}/run/nsd/ctl
pattern:
  name: deleg
  zonefile: "d/%s.zone"
zone:
  name: {{.Apex}}
  zonefile: {{.Apex}}.zone
{{- range .Zones}}
zone:
  name: {{.}}
  include-pattern: deleg
{{- end}}
`,
}
