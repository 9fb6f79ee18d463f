//! Scripts that make Lua do a lot of work in few instructions.

/// Numbers that have the same hash in Lua, because the two halves of their bit patterns have the same sum.
const ALIKE: &str = "local function alike(i) return 1 + i / 2 ^ 20 + (2 ^ 20 - i) / 2 ^ 52 end";
const FULL: &str = "local t = {} for i = 1, 1023 do t[i + 0.5] = 1 end";
/// Lua does not hash the bytes that `i` fills.
const COLLIDING: &str = "s .. (100000 + i) .. 'x'";

/// For each script: its description, a number of iterations that exceeds the limit, its setup code, and its loop body.
pub(super) fn all() -> Vec<(&'static str, usize, String, String)> {
    let crowded = |count| format!("{ALIKE} local t = {{}} for i = 1, {count} do t[alike(i)] = 1 end");
    let letters = |count| format!("local s = ('x'):rep({count})");
    let zeros = "local s = ('0'):rep(7000)";
    let deep = |body| format!("local function f(n) if n > 0 then f(n - 1) else for i = 1, 100 do {body} end end end");
    let chain = "local u = {} for i = 1, 98 do u = setmetatable({}, {__index = u}) end";
    let scripts: &[(_, _, &str, &str)] = &[
        ("a constant as a number", 1000, &format!("local s = '{}'", "1".repeat(60_000)), "local _ = s + s"),
        ("a string as a number", 10_000, zeros, "local _ = s + s"),
        ("blanks as a number", 10_000, "local s = '1' .. (' '):rep(7000)", "local _ = s + s"),
        ("blanks before a number", 10_000, "local s = (' '):rep(7000) .. '1'", "local _ = s + s"),
        ("a hard number", 200_000, "local s = '2.2250738585072011e-308'", "local _ = s + s"),
        ("many numbers at once", 20, &format!("{zeros} local t = {{{}}}", "s,".repeat(2000)), "math.max(unpack(t))"),
        ("another base", 10_000, &letters(7000), "tonumber(s, 36)"),
        ("joined numbers", 2000, "local n = 1e308", &format!("local _ = n{}", " .. n".repeat(50))),
        ("a list of numbers", 1000, &format!("local t = {{{}}}", "1e308,".repeat(200)), "table.concat(t)"),
        ("numbers in JSON", 400, &format!("local t = {{{}}}", "1e308,".repeat(200)), "cjson.encode(t)"),
        ("joined strings that collide", 6000, &letters(250), &format!("local _ = {COLLIDING}")),
        ("formatted strings that collide", 2500, &letters(2500), "string.format('%s%dx', s, 100000 + i)"),
        ("parts that collide", 3000, &format!("{} s = s .. 'y' .. s", letters(3000)), "s:sub(i, i + 3000)"),
        (
            "strings for a metamethod",
            3000,
            &format!("{} local t = setmetatable({{}}, {{__concat = type}})", letters(3000)),
            &format!("local _ = t .. {COLLIDING}"),
        ),
        ("strings for an error", 2500, &letters(3000), &format!("pcall(function() return nil .. {COLLIDING} end)")),
        ("pieces that collide", 1, &letters(8190), "local _ = (s .. 'y'):rep(600)"),
        ("a full table", 4000, FULL, "t.a = nil t.b = nil"),
        ("a full table, several fields", 4000, FULL, "t.a, t.b, i = nil"),
        ("a full table, raw", 3000, FULL, "rawset(t, -i, nil)"),
        ("a full table, shifted", 1, FULL, "table.insert(t, -1e4, nil)"),
        ("a full table that collides", 2000, &crowded(255), "t.a = nil t.b = nil"),
        ("a chain of metatables", 100_000, chain, "local _ = u.a, u.b, u.c"),
        ("errors deep down", 35, &deep("pcall(redis.call)"), "f(30)"),
        (
            "errors in a long function",
            3000,
            &format!("local function f(a) if a then {} end a() end", "a=-a;".repeat(4000)),
            "pcall(f)",
        ),
    ];
    scripts.iter().map(|&(name, rounds, first, each)| (name, rounds, first.into(), each.into())).collect()
}
