package nodes

import (
	"encoding/hex"
	"reflect"
	"testing"

	"authd/state/apply"
)

// A backup of v0.11.0 has field 6 if a node has ever delivered a key. v0.11.0 wrote these bytes.
func TestHeaderOfV011Loads(t *testing.T) {
	data, err := hex.DecodeString("a2" + "0681a501466e6f64652d3102010358200919da117b8f73cc770ecdffa220a8ce" +
		"8712867073fecf04ec09ef9d29cda5d60400051a6b35accf" + "0803")
	if err != nil {
		t.Fatal(err)
	}
	var h SnapshotHeader
	if err := apply.Unmarshal(data, &h); err != nil {
		t.Fatal(err)
	}
	var n Nodes
	want := SnapshotHeader{HighestNodeNumber: 3}
	if ok := n.LoadHeader(h); !ok || !reflect.DeepEqual(n.SnapshotHeader(), want) {
		t.Errorf("LoadHeader() = %t, and gives %+v, want true and %+v", ok, n.SnapshotHeader(), want)
	}
}
