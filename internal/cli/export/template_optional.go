package export

import "text/template/parse"

// optionalKeys collects filters for the keys that a template can do without. Any other key that it uses is required, so
// its absence fails the template. The filters may match too much.
type optionalKeys []string

// walk visits a node. root says whether the dot is the map of all keys.
func (o *optionalKeys) walk(node parse.Node, root bool) {
	switch n := node.(type) {
	case *parse.ListNode:
		if n != nil {
			o.walkAll(n.Nodes, root)
		}
	case *parse.ActionNode:
		o.walk(n.Pipe, root)
	case *parse.TemplateNode:
		o.walk(n.Pipe, root)
	case *parse.ChainNode:
		o.walk(n.Node, root)
	case *parse.IfNode:
		o.walkBranch(&n.BranchNode, root, root)
	case *parse.RangeNode:
		o.walkBranch(&n.BranchNode, root, false)
	case *parse.WithNode:
		o.walkBranch(&n.BranchNode, root, false)
	case *parse.PipeNode:
		if n != nil {
			for _, command := range n.Cmds {
				o.walkCommand(command.Args, root)
			}
		}
	case *parse.IdentifierNode: // A function without a constant argument.
		if n.Ident == "keyOr" || n.Ident == "tree" || n.Ident == "children" {
			*o = append(*o, ">")
		}
	case *parse.DotNode, *parse.VariableNode:
		if text := n.String(); text == "$" || text == "." && root {
			*o = append(*o, ">")
		}
	}
}

func (o *optionalKeys) walkAll(nodes []parse.Node, root bool) {
	for _, n := range nodes {
		o.walk(n, root)
	}
}

func (o *optionalKeys) walkBranch(n *parse.BranchNode, root, rootInside bool) {
	o.walk(n.Pipe, root)
	o.walk(n.List, rootInside)
	o.walk(n.ElseList, root)
}

func (o *optionalKeys) walkCommand(args []parse.Node, root bool) {
	if len(args) > 1 {
		name, constant := args[1].(*parse.StringNode)
		switch function := args[0].String(); {
		case function == "keyOr" && constant:
			*o, args = append(*o, name.Text), args[2:]
		case (function == "tree" || function == "children") && constant && name.Text != "":
			*o, args = append(*o, name.Text+".>"), args[2:]
		case function == "index" && len(args) > 2 && (args[1].String() == "." || args[1].String() == "$"):
			args = args[2:]
		}
	}
	o.walkAll(args, root)
}
