package zonetest

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"
)

// Secondaries are the programs that Secondary starts. Call Need with them before Enter.
var SecondaryPrograms = []string{"knotd", "named", "nsd", "pdns_server", "knotc", "rndc", "nsd-control", "pdnsutil", "pdns_control", "sqlite3"}

// pdnsSchema is where the package pdns-backend-sqlite3 has the tables of its database.
const pdnsSchema = "/usr/share/doc/pdns-backend-sqlite3/schema.sqlite3.sql"

// Secondary is a name server that copies its zones from others.
type Secondary struct {
	*Process
	lab      *Lab
	software string
	command  []string
	control  []string // how Tell begins
	dir      string
	// Address and Address6 are where it answers, at port 53.
	Address, Address6 string
}

// Secondary starts a name server at port 53 of an IPv4 address, and of an IPv6 address that ends alike: 2001:db8::61 for 192.0.2.61. config is what its operator adds to the server's own
// configuration; of PowerDNS it is commands. The software is knot, bind, nsd or powerdns.
func (l *Lab) StartSecondary(software, address, config string) *Secondary {
	l.Helper()
	s := &Secondary{lab: l, software: software, Address: address, Address6: "2001:db8::" + address[strings.LastIndexByte(address, '.')+1:]}
	s.dir = filepath.Dir(filepath.Dir(l.WriteFile(filepath.Join(software+"-"+address, "zones", "none"), "")))
	l.Run("ip", "addr", "replace", address+"/32", "dev", "lo") // BIND looks at the list
	l.Run("ip", "addr", "replace", s.Address6+"/128", "dev", "lo", "nodad")
	if software == "powerdns" {
		l.setUpPowerDNS(s.dir, address+", "+s.Address6)
	}
	s.configure(config)
	s.Start()
	return s
}

// configure writes the server's configuration with what its operator adds.
func (s *Secondary) configure(config string) {
	l, dir, address := s.lab, s.dir, s.Address
	l.Helper()
	relDir := filepath.Base(dir)
	file := filepath.Join(relDir, "server.conf")
	switch s.software {
	case "knot":
		// Its templates do not inherit where files are. It waits seconds, and not hours, before it uses another key.
		// All addresses are local here. It is to speak from its own, because PowerDNS takes notifications from no others.
		config = strings.NewReplacer("    master: [", "    storage: "+dir+"/zones\n    master: [",
			"    address: ", "    via: ["+address+", \""+s.Address6+"\"]\n    address: ",
			"    rrsig-refresh:", "    propagation-delay: 1\n    dnskey-ttl: 1\n    zone-max-ttl: 1\n    rrsig-refresh:").Replace(config)
		s.control = []string{"knotc", "-b", "-s", filepath.Join(dir, "knot.sock")}
		s.command = []string{"knotd", "-c", l.WriteFile(file, fmt.Sprintf(`server:
  rundir: %[1]s
  listen: [%[2]s@53, "%[4]s@53"]
  udp-workers: 1
  tcp-workers: 1
  background-workers: 1
database:
  storage: %[1]s
log:
  - target: stderr
    any: info
%[3]s`, dir, address, config, s.Address6))}
	case "bind":
		var options strings.Builder // what the configuration says in comments, because it belongs there
		for line := range strings.Lines(config) {
			if option, ok := strings.CutPrefix(line, "//     "); ok {
				options.WriteString("  " + option)
			}
		}
		config = strings.ReplaceAll(config, "    signatures-refresh", "    dnskey-ttl PT1S; publish-safety PT1S; zone-propagation-delay PT1S; parent-ds-ttl PT1S; parent-propagation-delay PT1S;\n    signatures-refresh")
		control := `key "lab" { algorithm hmac-sha256; secret "bGFi"; };`
		s.control = []string{"rndc", "-s", address, "-c", l.WriteFile(filepath.Join(relDir, "rndc.conf"), control+` options { default-key "lab"; };`)}
		s.command = []string{"named", "-g", "-n", "1", "-c", l.WriteFile(file, fmt.Sprintf(`options {
  directory "%[1]s/zones";
  pid-file none;
  session-keyfile none;
  listen-on { %[2]s; };
  listen-on-v6 { %[6]s; };
  recursion no;
  dnssec-validation no;
%[4]s};
%[5]s
controls { inet %[2]s allow { any; } keys { "lab"; }; };
%[3]s`, dir, address, config, options.String(), control, s.Address6))}
	case "nsd":
		config = strings.ReplaceAll(config, "/var/lib/nsd/", dir+"/zones/")
		conf := l.WriteFile(file, fmt.Sprintf(`server:
  ip-address: %[2]s
  ip-address: %[4]s
  server-count: 1
  username: ""
  zonesdir: "%[1]s/zones"
  database: "%[1]s/nsd.db"
  zonelistfile: "%[1]s/zone.list"
  xfrdfile: "%[1]s/xfrd.state"
  xfrdir: "%[1]s"
  pidfile: ""
remote-control:
  control-enable: yes
  control-interface: "%[1]s/nsd.sock"
%[3]s`, dir, address, config, s.Address6))
		s.control = []string{"nsd-control", "-c", conf}
		s.command = []string{"nsd", "-d", "-V", "2", "-c", conf}
	case "powerdns":
		s.command = []string{"pdns_server", "--config-dir=" + dir}
		s.control = []string{"pdns_control", "--config-dir=" + dir}
		commands := strings.NewReplacer("/var/lib/powerdns/pdns.sqlite3", filepath.Join(dir, "zones.sqlite3"), "/etc/powerdns/pdns.d/", dir+"/pdns.d/").Replace(config)
		l.Run("sh", "-e", "-c", "pdnsutil() { command pdnsutil --config-dir="+dir+` "$@"; }`+"\n"+commands)
	default:
		l.Fatalf("no secondary runs %q", s.software)
	}
}

// Change gives the server another configuration while it runs, with the commands that the configuration names.
func (s *Secondary) Reconfigure(config string) {
	s.lab.Helper()
	s.configure(config)
	_, followUp, _ := strings.Cut(config, "Then: ")
	followUp, _, _ = strings.Cut(followUp, "\n")
	for command := range strings.SplitSeq(followUp, "; ") {
		args := strings.Fields(command)
		switch {
		case len(args) > 2 && args[0] == "systemctl" && args[1] == "restart":
			s.Stop()
			s.Start()
		case len(args) > 0 && args[0] == s.control[0]:
			s.lab.Eventually(controlTimeout, command, func() error { return s.Control(args[1:]...) }) // it may have just started
		default:
			s.lab.Fatalf("the configuration of %s names the command %q", s.software, command)
		}
	}
}

// controlTime is how long a server may take until it takes commands.
const controlTimeout = 20 * time.Second

// powerDNS makes PowerDNS's own configuration and its database.
func (l *Lab) setUpPowerDNS(dir, address string) {
	l.Helper()
	l.WriteFile(filepath.Join(filepath.Base(dir), "pdns.d", "none"), "")
	l.WriteFile(filepath.Join(filepath.Base(dir), "pdns.conf"), fmt.Sprintf(`launch=gsqlite3
gsqlite3-database=%[1]s/zones.sqlite3
gsqlite3-pragma-synchronous=0
local-address=%[2]s
socket-dir=%[1]s
setuid=
setgid=
include-dir=%[1]s/pdns.d
cache-ttl=0
query-cache-ttl=0
negquery-cache-ttl=0
loglevel=5
`, dir, address))
	l.Run("sqlite3", filepath.Join(dir, "zones.sqlite3"), ".read "+pdnsSchema)
}

// Go starts the server again after End.
func (s *Secondary) Start() {
	s.lab.Helper()
	s.Process = s.lab.Start(s.software+"-"+s.Address, exec.Command(s.lab.ProgramPath(s.command[0]), s.command[1:]...))
}

// Tell gives the server a command, as its operator would, for example with knotc or rndc.
func (s *Secondary) Control(command ...string) error {
	command = append(s.control[1:len(s.control):len(s.control)], command...)
	out, err := exec.Command(s.lab.ProgramPath(s.control[0]), command...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, out)
	}
	return nil
}

// Stop ends the server, which keeps its zones.
func (s *Secondary) Stop() { s.SignalAndWait(syscall.SIGTERM) }

// LosePower ends the server at once. What it has not written to its disk is lost.
func (s *Secondary) Crash() {
	_ = syscall.Kill(-s.Cmd.Process.Pid, syscall.SIGKILL) // with the processes that it started; an error: it ended meanwhile
	<-s.Done
	for { // the others hold its sockets until they have ended. As orphans, they are the lab's children
		if _, err := syscall.Wait4(-s.Cmd.Process.Pid, nil, 0, nil); err == syscall.ECHILD {
			return
		}
	}
}

// Serial asks a server for the serial of a zone.
func QuerySerial(server, apex string) (uint32, error) {
	r, err := Query(server, apex, dns.TypeSOA)
	if err != nil {
		return 0, err
	}
	if r.Rcode != dns.RcodeSuccess || len(r.Answer) != 1 {
		return 0, fmt.Errorf("%s answers %s", server, dns.RcodeToString[r.Rcode])
	}
	return r.Answer[0].(*dns.SOA).Serial, nil
}

// Transfer copies a zone from a server with a TSIG key. It gives the serial, and all records but the SOA record
// in wire form.
func TransferZone(server, apex, key, secret string) (serial uint32, records map[string]bool, err error) {
	m := new(dns.Msg).SetAxfr(dns.Fqdn(apex))
	m.SetTsig(dns.Fqdn(key), dns.HmacSHA256, 300, time.Now().Unix())
	t := dns.Transfer{DialTimeout: 30 * time.Second, ReadTimeout: 30 * time.Second, TsigSecret: map[string]string{dns.Fqdn(key): secret}}
	in, err := t.In(m, server)
	if err != nil {
		return 0, nil, err
	}
	records = make(map[string]bool)
	for e := range in {
		if e.Error != nil {
			err = e.Error
			continue
		}
		for _, rr := range e.RR {
			if soa, ok := rr.(*dns.SOA); ok {
				serial = soa.Serial
				continue
			}
			rr.Header().Name = strings.ToLower(rr.Header().Name)
			records[rr.String()] = true
		}
	}
	return serial, records, err
}
