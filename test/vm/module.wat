;; A Wasm module for the VMs. The host's call stack limit, which depends on the architecture, must stop "recurse".
(module
  (memory (export "memory") 1)
  (func (export "add") (param i32 i32) (result i32)
    (i32.add (local.get 0) (local.get 1)))
  (func $recurse (export "recurse") (result i32)
    (i32.add (call $recurse) (i32.const 1))))
