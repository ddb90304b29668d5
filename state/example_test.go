package state_test

import (
	"fmt"

	"authd/state"
	"authd/state/accounts"
)

func ExampleState_Apply() {
	st := state.Empty()
	index := st.BuildDNSIndex()

	next, results, delta := st.Apply(1, []state.Entry{
		{Command: accounts.AddTenant{ID: "acme", Name: "Acme"}},
		{Command: accounts.DeleteTenant{ID: "globex"}},
	})
	editor := index.Edit()
	next.PublishChangesToIndex(editor, st, delta)
	editor.Commit()

	fmt.Println(st.Accounts().TenantCount(), next.Accounts().TenantCount())
	fmt.Println(results[1].Rejection)
	// Output:
	// 0 1
	// no tenant "globex"
}
